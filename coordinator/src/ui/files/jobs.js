// Jobs, each with its partitions, workers and helper clients.

import { Refused, serverNow } from "./api.js";
import { MAX_CLIENTS, findTransactions, isTxnId, loadJobs } from "./job-search.js";
import { h } from "./dom.js";
import { search } from "./filters.js";
import { interruptions } from "./interruptions.js";
import { ago, column, cut, empty, facts, none, notice, other, pager, standing, table, time, transaction } from "./components.js";
import { age, many, number } from "./format.js";

const JOBS_PER_PAGE = 50;
const MEMBERS_IN_LIST = 6;
const MEMBERS_PER_PAGE = 100;

const columns = (first) =>
  [column(first, "names"), column("Position", "words"), column("Last commit"), column("Owner", "names"), column("Pending")];

export const jobs = {
  title: "Jobs",
  async load({ query }, signal) {
    const text = query.q ?? "";
    const txns = isTxnId(text.toLowerCase()) ? await findTransactions(text.toLowerCase(), signal) : [];
    const all = await loadJobs("", signal);
    const byPrefix = all.isCut && text && txns.length === 0;
    return { ...(byPrefix ? await loadJobs(text, signal) : all), isLarge: all.isCut, text, txns };
  },
  view({ jobs: all, visible, isLarge, text, txns }, place) {
    const found = matching(all, text.toLowerCase(), new Set(txns.map((txn) => txn.clientName)));
    const rest = found.filter(({ job }) => job.name > (place.query.after ?? ""));
    const page = rest.slice(0, JOBS_PER_PAGE);
    return [
      h("form", { class: "filters", role: "search", onsubmit: (event) => event.preventDefault() },
        search(place, "Search", "name or transaction id", "q")),
      cut(visible),
      isLarge && tooMany("Search by the beginning of a name to find the others."),
      txns.length > 0 && h("div", { class: "found", key: "found" },
        table("Transactions with this id", [column("Transaction"), column("State"), column("Ended")],
          txns.slice(0, JOBS_PER_PAGE).map((txn) => [txn.clientName, [transaction(txn), standing(txn.state), time(txn.endTime)]]))),
      page.length > 0 && table("Jobs by name", columns("Job"), page.flatMap(rows)),
      page.length > 0 && h("p", { class: "note" }, many(found.length, "job")),
      page.length + txns.length === 0 && empty(text ? "No job or retained transaction matches." : "No job has started yet."),
      pager(place, rest.length > page.length ? page.at(-1).job.name : undefined),
    ];
  },
};

const tooMany = (remedy) => notice("hint", `Only the first ${number(MAX_CLIENTS)} clients are listed. ${remedy}`);

/** The jobs that match a search, each with the members to show. */
function matching(all, text, clientNames) {
  const matches = ({ clientName, lastCommitted }) =>
    clientNames.has(clientName) || clientName.toLowerCase().includes(text) || (text.length >= 8 && lastCommitted?.txnId.includes(text));
  return all.map((job) => ({ job, members: job.members.filter(matches) })).filter(({ members }) => members.length > 0);
}

const jobLink = (name, text = name) => h("a", { href: `#/jobs/${encodeURIComponent(name)}` }, text);

function rows({ job, members }) {
  const name = h("strong", null, jobLink(job.name));
  if (job.members.length === 1 && job.members[0].role === "job") return [[job.name, [name, ...cells(job.members[0])], "job"]];
  const hidden = members.length - MEMBERS_IN_LIST;
  return [
    [`${job.name}/`, [name, composition(job), lastCommits(job), owners(job), pending(job.members)], "job"],
    ...members.slice(0, MEMBERS_IN_LIST).map((member) => [member.clientName, [memberLink(job, member), ...cells(member)], "member"]),
    ...(hidden > 0 ? [[`${job.name}/more`, [jobLink(job.name, `${number(hidden)} more`), null, null, null, null], "member"]] : []),
  ];
}

function memberLink(job, { clientName }) {
  const href = `#/clients/${encodeURIComponent(clientName)}`;
  return h("a", { href }, h("span", { class: "usual" }, job.name), clientName.slice(job.name.length));
}

const ageOf = (commit) => Math.max(0, serverNow() - Date.parse(commit.endTime));

/** An engine keeps its source positions itself, so only its checkpoint is known. */
function position({ clientName, lastCommitted: last, role }) {
  const note = (text) => h("span", { class: "usual" }, text);
  if (clientName.endsWith(".standby")) return note("pause and parking");
  if (role === "helper") return note(clientName.endsWith("-start") ? "start positions" : "redriven dead letters");
  return !last?.position && last?.checkpointId ? note(`checkpoint ${last.checkpointId}`) : other(last?.position);
}

function cells(member) {
  const { clientName, lastCommitted: last, owner } = member;
  const href = last && `#/clients/${encodeURIComponent(clientName)}/${last.txnId}`;
  return [
    position(member),
    last ? [h("a", { href }, ago(ageOf(last))), h("span", { class: "id" }, time(last.endTime))] : none(),
    other(owner),
    pending([member]),
  ];
}

/** Helper clients commit rarely, so their age and owner say nothing about the job. */
const working = (job) => job.members.filter((member) => member.role !== "helper");

function composition({ members }) {
  const counts = ["partition", "worker"].map((role) => [members.filter((member) => member.role === role).length, role]);
  const parts = counts.filter(([count]) => count > 0).map(([count, role]) => many(count, role));
  return parts.join(", ") || other(members.find((member) => member.role === "job")?.lastCommitted?.position);
}

/** The newest commit alone would hide one stalled partition. */
function lastCommits(job) {
  const members = working(job);
  const ages = members.filter((member) => member.lastCommitted).map((member) => ageOf(member.lastCommitted));
  if (ages.length === 0) return none();
  const without = members.length - ages.length;
  const oldest = without > 0 ? `${number(without)} without a commit` : `oldest ${age(Math.max(...ages))} ago`;
  return [ago(Math.min(...ages)), members.length > 1 && h("span", { class: "id" }, oldest)];
}

function owners(job) {
  const stopped = interruptions(job).map(({ name, state, cause }) =>
    h("div", { key: name }, standing(state), name === job.name ? " " : ` ${name}: `, other(cause)));
  if (stopped.length > 0) return stopped;
  const names = new Set(working(job).map((member) => member.owner).filter(Boolean));
  return names.size > 1 ? many(names.size, "owner") : other([...names][0]);
}

function pending(members) {
  const count = (state) => members.reduce((sum, member) => sum + (state === "RESTORED" ? Number(Boolean(member.unaccepted)) : member.counts[state] ?? 0), 0);
  const counts = ["RESTORED", "OPEN", "PREPARED", "COMMITTING", "ABORTING"].map((state) => [state, count(state)]);
  const lines = counts.filter(([, total]) => total > 0).map(([state, total]) => h("span", { class: "since" }, standing(state), ` ${number(total)}`));
  return lines.length > 0 ? lines : none();
}

/** One job, with all of its clients. */
export const oneJob = {
  title: (place) => place.names[0],
  async load({ names: [name] }, signal) {
    const { jobs: all, isCut } = await loadJobs(name, signal);
    const job = all.find((one) => one.name === name);
    if (!job) throw new Refused(404, { detail: `job ${name} not found`, code: "CLIENT_NOT_FOUND" });
    return { job, isCut };
  },
  view({ job, isCut }, place) {
    const from = Math.max(0, Number(place.query.after) || 0);
    const next = from + MEMBERS_PER_PAGE;
    return [
      isCut && tooMany("The Clients page has the others."),
      facts([
        ["Clients", number(job.members.length)],
        ["Last commit", lastCommits(job)],
        ["Owner", owners(job)],
        ["Pending", pending(job.members)],
      ]),
      table("Clients of the job", columns("Client"),
        job.members.slice(from, next).map((member) => [member.clientName, [memberLink(job, member), ...cells(member)]])),
      pager(place, next < job.members.length ? String(next) : undefined),
    ];
  },
};
