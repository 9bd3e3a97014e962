// Groups clients into jobs. The coordinator knows only clients, so this follows the names that the SDK gives them:
//
//   <job>.<topic>-<partition>   a partition of a consumer group     <job>.<n>, <job>~<instance>   a worker
//   <job>.<topic>-start         the group's start positions         <job>.redrive                 redriven dead letters
//   <job>.standby               its owner says whether the job is paused or parked

const PARTITION = /^(.+\..+)-(\d+|start)$/;
const WORKER = /^(.+)(?:\.\d+|~[^~]+)$/;
const HELPER = /^(.+)\.(?:redrive|standby)$/;
/** A longer topic name is cut in client names, and followed by a checksum. */
const TOPIC_CHARS = 80;

const naturally = new Intl.Collator("en", { numeric: true }).compare;
const ROLES = ["job", "partition", "worker", "helper"];

/** Jobs ordered by name, as `{ name, members }`. A member is a client with its `role`. */
export function groupByJob(clients) {
  const groups = consumerGroups(clients);
  const jobs = new Map();
  for (const client of clients) {
    const [name, role] = locate(client.clientName, groups);
    if (!jobs.has(name)) jobs.set(name, { name, members: [] });
    jobs.get(name).members.push({ ...client, role });
  }
  for (const { members } of jobs.values()) {
    members.sort((a, b) => ROLES.indexOf(a.role) - ROLES.indexOf(b.role) || naturally(a.clientName, b.clientName));
  }
  return [...jobs.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
}

function locate(name, groups) {
  const [, stem, suffix] = PARTITION.exec(name) ?? [];
  if (groups.has(stem)) return [groups.get(stem), suffix === "start" ? "helper" : "partition"];
  const helper = HELPER.exec(name);
  if (helper) return [locate(helper[1], groups)[0], "helper"];
  const worker = WORKER.exec(name);
  return worker ? [worker[1], "worker"] : [name, "job"];
}

/** Maps each `<job>.<topic>` to its job. A name alone is no proof: a job may well be called `etl.orders-2`. */
function consumerGroups(clients) {
  const names = new Set(clients.map((client) => client.clientName));
  const groups = new Map();
  for (const { clientName, lastCommitted } of clients) {
    const [, stem, partition] = PARTITION.exec(clientName) ?? [];
    if (!stem || partition === "start") continue;
    const job = withoutTopic(stem, partition, lastCommitted?.position ?? "");
    if (job) groups.set(stem, job);
    else if (!groups.has(stem) && names.has(`${stem}-start`)) groups.set(stem, stem.slice(0, stem.lastIndexOf(".")));
  }
  return groups;
}

/** Job and topic may both contain dots. A partition's position, `<topic>-<partition>@<offset>`, tells them apart. */
function withoutTopic(stem, partition, position) {
  const end = position.indexOf(`-${partition}@`);
  if (end < 1) return undefined;
  const name = end > TOPIC_CHARS ? stem.replace(/\.[0-9a-f]{8}$/, "") : stem;
  const topic = `.${position.slice(0, Math.min(end, TOPIC_CHARS))}`;
  return name.endsWith(topic) ? name.slice(0, -topic.length) : undefined;
}
