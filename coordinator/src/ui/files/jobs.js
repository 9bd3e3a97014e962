// The Jobs page, and the page of one job. They show each job's source position, last commit, owner and unfinished
// transactions.
//
// A job commits under one or more names, called clients: one for each Kafka partition or worker, and some helpers.
// `grouping.js` groups the clients into jobs, and calls them the job's members.
//
// A client's owner is the process that opened it last, and its position is the place in the source that its last commit
// reached. `unaccepted` marks a client that was restored from a backup and is blocked until an operator accepts it.

import { ApiError, serverNow } from "./api.js";
import {
  clientHref, column, dash, emptyMessage, jobHref, notice, pager, permissionsNote, propertyList, stateBadge, table,
  timeAgo, timestamp, transactionHref, transactionLink, untrustedText,
} from "./components.js";
import { h } from "./dom.js";
import { filterForm, searchFilter } from "./filters.js";
import { formatDuration, formatNumber, pluralize } from "./format.js";
import { findInterruptions } from "./interruptions.js";
import { MAX_CLIENTS, findTransactions, isTxnId, loadJobs } from "./job-search.js";

/** @typedef {import("./api.js").Txn} Txn */
/** @typedef {import("./components.js").Column} Column */
/** @typedef {import("./components.js").Row} Row */
/** @typedef {import("./dom.js").Content} Content */
/** @typedef {import("./grouping.js").Job} Job */
/** @typedef {import("./grouping.js").Member} Member */

/**
 * @typedef {object} Match A job that matches the search.
 * @property {Job} job
 * @property {Member[]} matchingMembers
 */

const JOBS_PER_PAGE = 50;
/** The list of jobs shows this many members of each job, and links to the job's page for the others. */
const MAX_MEMBERS_IN_LIST = 6;
const MEMBERS_PER_PAGE = 100;
/** A shorter search text is not compared with transaction ids, because it would match too many by chance. */
const MIN_TXN_ID_CHARS = 8;

const UNFINISHED_STATES = ["OPEN", "PREPARED", "COMMITTING", "ABORTING"];

/**
 * The list of all jobs, at `#/jobs`. The parameter `q` searches it by client name or transaction id.
 * @type {import("./app.js").Page}
 */
export const jobsPage = {
  title: "Jobs",

  async load(route, signal) {
    const searchText = route.query.q ?? "";
    const possibleTxnId = searchText.toLowerCase();
    const foundTxns = isTxnId(possibleTxnId) ? await findTransactions(possibleTxnId, signal) : [];

    let listing = await loadJobs("", signal);
    const hasTooManyClients = listing.isTruncated;
    // The search normally runs in the browser. If the list is incomplete, the coordinator searches by prefix instead.
    if (hasTooManyClients && searchText !== "" && foundTxns.length === 0) {
      listing = await loadJobs(searchText, signal);
    }
    return { listing, hasTooManyClients, searchText, foundTxns };
  },

  view({ listing, hasTooManyClients, searchText, foundTxns }, route) {
    const matches = searchJobs(listing.jobs, searchText.toLowerCase(), foundTxns);

    // The page token is the name of the last job on the previous page.
    const previousName = route.query.after ?? "";
    const remaining = matches.filter(({ job }) => job.name > previousName);
    const shown = remaining.slice(0, JOBS_PER_PAGE);
    const nextToken = remaining.length > shown.length ? shown.at(-1).job.name : undefined;

    const isEmpty = shown.length === 0 && foundTxns.length === 0;
    return [
      filterForm(searchFilter(route, { parameter: "q", label: "Search", placeholder: "name or transaction id" })),
      permissionsNote(listing.visible),
      hasTooManyClients && truncationNotice("Search by the beginning of a name to find the others."),
      foundTxns.length > 0 && foundTransactionsTable(foundTxns),
      shown.length > 0 && [
        table("Jobs by name", columns("Job"), shown.flatMap(jobRows)),
        h("p", { class: "note" }, pluralize(matches.length, "job")),
      ],
      isEmpty && emptyMessage(searchText ? "No job or retained transaction matches." : "No job has started yet."),
      pager(route, nextToken),
    ];
  },
};

/**
 * The page at `#/jobs/<job>`, with all of the job's members.
 * @type {import("./app.js").Page}
 */
export const jobPage = {
  title: (route) => route.params[0],

  async load(route, signal) {
    const [jobName] = route.params;
    // The name of each member starts with the job's name.
    const { jobs, isTruncated } = await loadJobs(jobName, signal);
    const job = jobs.find(({ name }) => name === jobName);
    if (!job) throw new ApiError(404, { detail: `job ${jobName} not found`, code: "CLIENT_NOT_FOUND" });
    return { job, isTruncated };
  },

  view({ job, isTruncated }, route) {
    // The page token is the number of members to skip.
    const start = Math.max(0, Number(route.query.after) || 0);
    const end = start + MEMBERS_PER_PAGE;
    const nextToken = end < job.members.length ? String(end) : undefined;
    const rows = job.members.slice(start, end).map((member) => memberRow(job, member));
    return [
      isTruncated && truncationNotice("The Clients page has the others."),
      propertyList([
        ["Clients", formatNumber(job.members.length)],
        ["Last commit", jobLastCommit(job)],
        ["Owner", jobOwner(job)],
        ["Pending", pendingCounts(job.members)],
      ]),
      table("Clients of the job", columns("Client"), rows),
      pager(route, nextToken),
    ];
  },
};

// Searching

/**
 * Returns the jobs with at least one member that matches the search. An empty search matches every member.
 * @param {Job[]} jobs
 * @param {string} searchText In lower case.
 * @param {Txn[]} foundTxns The transactions whose id is `searchText`.
 * @returns {Match[]}
 */
function searchJobs(jobs, searchText, foundTxns) {
  const clientsWithFoundTxn = new Set(foundTxns.map((txn) => txn.clientName));
  const isMatch = ({ clientName, lastCommitted }) => {
    if (clientsWithFoundTxn.has(clientName)) return true;
    if (clientName.toLowerCase().includes(searchText)) return true;
    return searchText.length >= MIN_TXN_ID_CHARS && lastCommitted?.txnId.includes(searchText);
  };
  return jobs
    .map((job) => ({ job, matchingMembers: job.members.filter(isMatch) }))
    .filter(({ matchingMembers }) => matchingMembers.length > 0);
}

/**
 * Returns the table of the transactions that a search by id has found.
 * @param {Txn[]} txns
 * @returns {Content}
 */
function foundTransactionsTable(txns) {
  const rows = txns.slice(0, JOBS_PER_PAGE).map((txn) => ({
    key: txn.clientName,
    cells: [transactionLink(txn), stateBadge(txn.state), timestamp(txn.endTime)],
  }));
  return h("div", { class: "found", key: "found" },
    table("Transactions with this id", [column("Transaction"), column("State"), column("Ended")], rows),
  );
}

/**
 * Returns the notice that the coordinator has more clients than the page loads.
 * @param {string} remedy How to find the other clients.
 * @returns {Content}
 */
function truncationNotice(remedy) {
  return notice("hint", `Only the first ${formatNumber(MAX_CLIENTS)} clients are listed. ${remedy}`);
}

// Rows

/**
 * Returns the columns of a table of jobs or members.
 * @param {string} firstHeading
 * @returns {Column[]}
 */
function columns(firstHeading) {
  return [
    column(firstHeading, "names"),
    column("Position", "words"),
    column("Last commit"),
    column("Owner", "names"),
    column("Pending"),
  ];
}

/**
 * Returns a job's rows in the list of jobs: a summary, followed by its first matching members. A job whose only client
 * has the job's own name needs just one row.
 * @param {Match} match
 * @returns {Row[]}
 */
function jobRows({ job, matchingMembers }) {
  const href = jobHref(job.name);
  const nameCell = h("strong", null, h("a", { href }, job.name));
  if (job.members.length === 1 && job.members[0].role === "job") {
    return [{ key: job.name, cells: [nameCell, ...memberCells(job.members[0])], className: "job" }];
  }

  // Client names contain no slash, so the keys with one cannot collide with a member's key.
  const summaryCells = [nameCell, jobComposition(job), jobLastCommit(job), jobOwner(job), pendingCounts(job.members)];
  const rows = [{ key: `${job.name}/`, cells: summaryCells, className: "job" }];
  for (const member of matchingMembers.slice(0, MAX_MEMBERS_IN_LIST)) {
    rows.push({ ...memberRow(job, member), className: "member" });
  }
  const omitted = matchingMembers.length - MAX_MEMBERS_IN_LIST;
  if (omitted > 0) {
    const moreLink = h("a", { href }, `${formatNumber(omitted)} more`);
    rows.push({ key: `${job.name}/more`, cells: [moreLink, null, null, null, null], className: "member" });
  }
  return rows;
}

/**
 * Returns the row for one member of a job. The job's name, with which the member's name starts, is greyed out.
 * @param {Job} job
 * @param {Member} member
 * @returns {Row}
 */
function memberRow(job, member) {
  const { clientName } = member;
  const nameCell = h("a", { href: clientHref(clientName) }, greyText(job.name), clientName.slice(job.name.length));
  return { key: clientName, cells: [nameCell, ...memberCells(member)] };
}

// The cells of a member

/**
 * Returns a member's cells for all columns after the name.
 * @param {Member} member
 * @returns {Content[]}
 */
function memberCells(member) {
  return [memberPosition(member), memberLastCommit(member), untrustedText(member.owner), pendingCounts([member])];
}

/**
 * Returns the source position of a member's last commit. For a helper, it returns the helper's purpose instead.
 * @param {Member} member
 * @returns {Content}
 */
function memberPosition({ clientName, lastCommitted, role }) {
  // The standby helper reports whether the job is paused, or parked (stopped after an error).
  if (clientName.endsWith(".standby")) return greyText("pause and parking");
  if (role === "helper") return greyText(clientName.endsWith("-start") ? "start positions" : "redriven dead letters");
  // An engine such as Flink keeps its source positions itself, so the coordinator knows only its checkpoint id.
  if (!lastCommitted?.position && lastCommitted?.checkpointId) {
    return greyText(`checkpoint ${lastCommitted.checkpointId}`);
  }
  return untrustedText(lastCommitted?.position);
}

/**
 * Returns the age and the time of a member's last commit, with a link to that transaction.
 * @param {Member} member
 * @returns {Content}
 */
function memberLastCommit({ clientName, lastCommitted }) {
  if (!lastCommitted) return dash();
  return [
    h("a", { href: transactionHref(clientName, lastCommitted.txnId) }, timeAgo(commitAgeMs(lastCommitted))),
    h("span", { class: "id" }, timestamp(lastCommitted.endTime)),
  ];
}

// The cells of a job's summary

/**
 * Returns a job's numbers of partitions and workers. If it has neither, returns the position of its main client.
 * @param {Job} job
 * @returns {Content}
 */
function jobComposition({ members }) {
  const parts = [];
  for (const role of ["partition", "worker"]) {
    const count = members.filter((member) => member.role === role).length;
    if (count > 0) parts.push(pluralize(count, role));
  }
  if (parts.length > 0) return parts.join(", ");

  const mainClient = members.find((member) => member.role === "job");
  return untrustedText(mainClient?.lastCommitted?.position);
}

/**
 * Returns the age of a job's newest commit. That alone would hide a stalled partition, so a job with several members
 * also shows how many have never committed, or else the age of the oldest last commit.
 * @param {Job} job
 * @returns {Content}
 */
function jobLastCommit(job) {
  const members = withoutHelpers(job.members);
  const lastCommits = members.map((member) => member.lastCommitted).filter(Boolean);
  if (lastCommits.length === 0) return dash();

  const agesMs = lastCommits.map(commitAgeMs);
  const neverCommitted = members.length - lastCommits.length;
  const slowest = neverCommitted > 0
    ? `${formatNumber(neverCommitted)} without a commit`
    : `oldest ${formatDuration(Math.max(...agesMs))} ago`;
  return [timeAgo(Math.min(...agesMs)), members.length > 1 && h("span", { class: "id" }, slowest)];
}

/**
 * Returns a job's owner, or the number of its owners. For a parked or paused job, returns that state and its cause.
 * @param {Job} job
 * @returns {Content}
 */
function jobOwner(job) {
  const interruptions = findInterruptions(job);
  if (interruptions.length > 0) {
    return interruptions.map(({ jobName, state, cause }) => {
      const label = jobName === job.name ? " " : ` ${jobName}: `;
      return h("div", { key: jobName }, stateBadge(state), label, untrustedText(cause));
    });
  }

  const owners = withoutHelpers(job.members).map((member) => member.owner).filter(Boolean);
  const distinctOwners = new Set(owners).size;
  return distinctOwners > 1 ? pluralize(distinctOwners, "owner") : untrustedText(owners[0]);
}

/**
 * Returns the number of restored members that wait for an operator, and of unfinished transactions in each state.
 * @param {Member[]} members
 * @returns {Content}
 */
function pendingCounts(members) {
  const totals = [{ state: "RESTORED", count: members.filter((member) => member.unaccepted).length }];
  for (const state of UNFINISHED_STATES) {
    const count = members.reduce((sum, member) => sum + (member.counts[state] ?? 0), 0);
    totals.push({ state, count });
  }
  const lines = totals
    .filter(({ count }) => count > 0)
    .map(({ state, count }) => h("span", { class: "since" }, stateBadge(state), ` ${formatNumber(count)}`));
  return lines.length > 0 ? lines : dash();
}

/**
 * Omits the helper clients. They commit rarely, so their last commit and owner do not reflect the job's health.
 * @param {Member[]} members
 * @returns {Member[]}
 */
function withoutHelpers(members) {
  return members.filter((member) => member.role !== "helper");
}

/**
 * Returns the time since a commit, by the coordinator's clock.
 * @param {{endTime: string}} commit
 * @returns {number}
 */
function commitAgeMs(commit) {
  return Math.max(0, serverNow() - Date.parse(commit.endTime));
}

/**
 * Returns text in the secondary colour.
 * @param {string} text
 * @returns {Content}
 */
function greyText(text) {
  return h("span", { class: "usual" }, text);
}
