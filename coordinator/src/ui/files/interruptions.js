// Finds the jobs that are running but not committing, and lists them for the Overview page. A job is *parked* when it
// has stopped after an error, and *paused* when an operator has stopped it.
//
// The coordinator does not track these states. It knows only clients, the names under which jobs commit. Each client
// has a free-text field `owner`, which normally describes the process that opened it. A job reuses that field to report
// its state: it opens an extra client named `<job>.standby`, with an owner such as `(parked) HTTP 401`.

import { column, jobHref, notice, stateBadge, table, untrustedText } from "./components.js";
import { h } from "./dom.js";
import { pluralize } from "./format.js";

/** @typedef {import("./components.js").Row} Row */
/** @typedef {import("./dom.js").Content} Content */
/** @typedef {import("./grouping.js").Job} Job */

/**
 * @typedef {object} Interruption
 * @property {string} jobName The job that reported it.
 * @property {string} groupName The name under which the Jobs page lists that job, such as `shard` for `shard.1`.
 * @property {"PARKED" | "PAUSED"} state
 * @property {string} cause The error, or the operator's reason.
 */

const STANDBY_SUFFIX = ".standby";
/** Captures the state and the cause from the owner of a standby client. */
const OWNER_REPORT = /^\((paused|parked)\) ?(.*)$/s;

/** The most urgent state comes first. */
const STATES = ["PARKED", "PAUSED"];

const ADVICE = {
  PARKED: ["After an error, nothing commits. The job's ", h("code", null, "status"), " command shows the remedy."],
  PAUSED: ["Nothing commits until the job's ", h("code", null, "resume"), " command, and unread input can expire."],
};

const COLUMNS = [column("Job", "names"), column("State"), column("Error or reason", "words")];

/**
 * Returns the interruptions that a job's clients report. There can be several, because separate jobs with names such
 * as `shard.1` and `shard.2` are grouped like the workers of one job.
 * @param {Job} job
 * @returns {Interruption[]}
 */
export function findInterruptions(job) {
  const interruptions = [];
  for (const { clientName, owner } of job.members) {
    if (!clientName.endsWith(STANDBY_SUFFIX)) continue;
    const report = OWNER_REPORT.exec(owner ?? "");
    if (!report) continue;
    const [, state, cause] = report;
    const jobName = clientName.slice(0, -STANDBY_SUFFIX.length);
    interruptions.push({ jobName, groupName: job.name, state: state.toUpperCase(), cause });
  }
  return interruptions;
}

/**
 * Returns the Overview page's section on parked and paused jobs, or null if there are none.
 * @param {Job[]} jobs
 * @returns {Content}
 */
export function interruptedJobsSection(jobs) {
  const interruptions = jobs.flatMap(findInterruptions);
  if (interruptions.length === 0) return null;

  const notices = [];
  const rows = [];
  for (const state of STATES) {
    const inState = interruptions.filter((interruption) => interruption.state === state);
    if (inState.length === 0) continue;
    notices.push(stateNotice(state, inState.length));
    rows.push(...inState.map(interruptionRow));
  }
  return h("section", { key: "attention", class: "attention" },
    h("h2", null, "Jobs that need attention"),
    notices,
    table("Parked and paused jobs", COLUMNS, rows),
  );
}

/**
 * Returns the notice that counts the jobs in a state and gives advice for them.
 * @param {"PARKED" | "PAUSED"} state
 * @param {number} jobCount
 * @returns {Content}
 */
function stateNotice(state, jobCount) {
  const stateName = state.toLowerCase();
  const headline = `${pluralize(jobCount, "job is", "jobs are")} ${stateName}. `;
  return notice(stateName, h("strong", null, headline), ADVICE[state]);
}

/**
 * Returns the table row for an interruption.
 * @param {Interruption} interruption
 * @returns {Row}
 */
function interruptionRow({ jobName, groupName, state, cause }) {
  const link = h("a", { href: jobHref(groupName) }, jobName);
  return { key: jobName, cells: [link, stateBadge(state), untrustedText(cause)] };
}
