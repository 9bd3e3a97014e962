// Groups clients into jobs. A client is a name under which a job commits, and one job can have many, which are its
// members. The coordinator knows only the clients, so the grouping follows the SDK's naming scheme:
//
//   Client name                   Role        Meaning
//   <job>                         job         The job's main client
//   <job>.<topic>-<partition>     partition   A Kafka partition that the job's consumer group reads
//   <job>.<n>, <job>~<instance>   worker      One of the job's parallel workers
//   <job>.<topic>-start           helper      Records the offsets at which the consumer group starts
//   <job>.redrive                 helper      Commits dead letters (rejected records) that are written again
//   <job>.standby                 helper      Reports that the job has stopped (see `interruptions.js`)
//
// The two Kafka names share the *stem* `<job>.<topic>`. For example, `etl.orders-0`, `etl.orders-1` and
// `etl.orders-start` have the stem `etl.orders`, and form the job `etl`.

/** @typedef {import("./api.js").ClientItem} ClientItem */
/** @typedef {"job" | "partition" | "worker" | "helper"} Role */
/** @typedef {ClientItem & {role: Role}} Member */
/** @typedef {{name: string, members: Member[]}} Job */

/** Captures the stem `<job>.<topic>`, and the suffix, which is a partition number or `start`. */
const PARTITION_NAME = /^(.+\..+)-(\d+|start)$/;
/** Captures the job's name. */
const WORKER_NAME = /^(.+)(?:\.\d+|~[^~]+)$/;
/** Captures the name of the client to which the helper belongs. */
const HELPER_NAME = /^(.+)\.(?:redrive|standby)$/;
/** In a client name, the SDK truncates a longer topic name to this length and appends a checksum. */
const MAX_TOPIC_CHARS = 80;
const TOPIC_CHECKSUM = /\.[0-9a-f]{8}$/;

const ROLE_ORDER = ["job", "partition", "worker", "helper"];
/** Compares digits by their numeric value, so that `orders-2` comes before `orders-10`. */
const NATURAL_ORDER = new Intl.Collator("en", { numeric: true });

/**
 * Returns the clients' jobs, ordered by name. The members of each job are ordered by role, and then by name.
 * @param {ClientItem[]} clients
 * @returns {Job[]}
 */
export function groupByJob(clients) {
  const jobNameByStem = findConsumerGroups(clients);
  const jobsByName = new Map();
  for (const client of clients) {
    const { jobName, role } = classify(client.clientName, jobNameByStem);
    if (!jobsByName.has(jobName)) jobsByName.set(jobName, { name: jobName, members: [] });
    jobsByName.get(jobName).members.push({ ...client, role });
  }

  const jobs = [...jobsByName.values()];
  for (const job of jobs) {
    job.members.sort(compareMembers);
  }
  // The Jobs page compares names with `>` to find its next page, so the jobs must be in that order.
  return jobs.sort((a, b) => (a.name < b.name ? -1 : 1));
}

/**
 * Orders members by role, and then by name.
 * @param {Member} a
 * @param {Member} b
 * @returns {number}
 */
function compareMembers(a, b) {
  if (a.role !== b.role) return ROLE_ORDER.indexOf(a.role) - ROLE_ORDER.indexOf(b.role);
  return NATURAL_ORDER.compare(a.clientName, b.clientName);
}

/**
 * Returns the job to which a client belongs, and the client's role in it.
 * @param {string} clientName
 * @param {Map<string, string>} jobNameByStem The result of `findConsumerGroups`.
 * @returns {{jobName: string, role: Role}}
 */
function classify(clientName, jobNameByStem) {
  const partitionName = parsePartitionName(clientName);
  if (partitionName && jobNameByStem.has(partitionName.stem)) {
    const role = partitionName.suffix === "start" ? "helper" : "partition";
    return { jobName: jobNameByStem.get(partitionName.stem), role };
  }

  const helperMatch = HELPER_NAME.exec(clientName);
  if (helperMatch) {
    // The helper can belong to a worker or a partition, as in `shard.1.standby`.
    const { jobName } = classify(helperMatch[1], jobNameByStem);
    return { jobName, role: "helper" };
  }

  const workerMatch = WORKER_NAME.exec(clientName);
  if (workerMatch) return { jobName: workerMatch[1], role: "worker" };

  return { jobName: clientName, role: "job" };
}

/**
 * Splits a name of the form `<job>.<topic>-<suffix>`. Returns null for any other name.
 * @param {string} clientName
 * @returns {?{stem: string, suffix: string}}
 */
function parsePartitionName(clientName) {
  const match = PARTITION_NAME.exec(clientName);
  if (!match) return null;
  const [, stem, suffix] = match;
  return { stem, suffix };
}

/**
 * Maps the stem `<job>.<topic>` of each Kafka consumer group to its job's name.
 *
 * A client's name alone does not prove that it is a partition, because an ordinary job can be called `etl.orders-2`.
 * The proof is either a client `<stem>-start`, or a last commit whose source position is a Kafka offset.
 * @param {ClientItem[]} clients
 * @returns {Map<string, string>}
 */
function findConsumerGroups(clients) {
  const clientNames = new Set(clients.map((client) => client.clientName));
  const jobNameByStem = new Map();
  for (const { clientName, lastCommitted } of clients) {
    const partitionName = parsePartitionName(clientName);
    if (!partitionName || partitionName.suffix === "start") continue;

    const { stem, suffix: partition } = partitionName;
    const jobName = jobNameFromPosition(stem, partition, lastCommitted?.position ?? "");
    if (jobName) {
      jobNameByStem.set(stem, jobName);
    } else if (!jobNameByStem.has(stem) && clientNames.has(`${stem}-start`)) {
      // Until a partition's position shows the topic, assume that the topic's name has no dot.
      jobNameByStem.set(stem, stem.slice(0, stem.lastIndexOf(".")));
    }
  }
  return jobNameByStem;
}

/**
 * Returns the job's name within a stem, or undefined if the position does not belong to this topic and partition.
 *
 * The names of both the job and the topic can contain dots, so only the position shows where the topic starts. For
 * example, the stem `a.b.c` with the position `b.c-0@42` belongs to the job `a`.
 * @param {string} stem `<job>.<topic>`
 * @param {string} partition
 * @param {string} position The partition's last committed position, `<topic>-<partition>@<offset>`.
 * @returns {string | undefined}
 */
function jobNameFromPosition(stem, partition, position) {
  const topicLength = position.indexOf(`-${partition}@`);
  if (topicLength < 1) return undefined;

  const stemWithoutChecksum = topicLength > MAX_TOPIC_CHARS ? stem.replace(TOPIC_CHECKSUM, "") : stem;
  const topicSuffix = `.${position.slice(0, Math.min(topicLength, MAX_TOPIC_CHARS))}`;
  if (!stemWithoutChecksum.endsWith(topicSuffix)) return undefined;
  return stemWithoutChecksum.slice(0, -topicSuffix.length);
}
