// Parked and paused jobs. A job reports either state as the owner of its client `<job>.standby`.

import { h } from "./dom.js";
import { column, notice, other, standing, table } from "./components.js";
import { many } from "./format.js";

const SUFFIX = ".standby";
const REPORT = /^\((paused|parked)\) ?(.*)$/s;

/** The most urgent state is first. */
const ADVICE = {
  PARKED: ["After an error, nothing commits. The job's ", h("code", null, "status"), " command shows the remedy."],
  PAUSED: ["Nothing commits until the job's ", h("code", null, "resume"), " command, and unread input can expire."],
};

/** Each as `{ name, group, state, cause }`. A group has several if jobs are named like workers, as `shard.1` and `shard.2`. */
export function interruptions(job) {
  return job.members.filter(({ clientName }) => clientName.endsWith(SUFFIX)).flatMap(({ clientName, owner }) => {
    const [, state, cause] = REPORT.exec(owner ?? "") ?? [];
    return state ? [{ name: clientName.slice(0, -SUFFIX.length), group: job.name, state: state.toUpperCase(), cause }] : [];
  });
}

/** The overview's list of these jobs, or nothing if there are none. */
export function needingAttention(jobs) {
  const all = jobs.flatMap(interruptions);
  if (all.length === 0) return null;
  const byState = Object.keys(ADVICE)
    .map((state) => ({ state, found: all.filter((one) => one.state === state) }))
    .filter(({ found }) => found.length > 0);
  return h("section", { key: "attention", class: "attention" },
    h("h2", null, "Jobs that need attention"),
    byState.map(summary),
    table("Parked and paused jobs", [column("Job", "names"), column("State"), column("Error or reason", "words")],
      byState.flatMap(({ found }) => found.map(row))));
}

function summary({ state, found }) {
  const word = state.toLowerCase();
  return notice(word, h("strong", null, `${many(found.length, "job is", "jobs are")} ${word}. `), ADVICE[state]);
}

const row = ({ name, group, state, cause }) =>
  [name, [h("a", { href: `#/jobs/${encodeURIComponent(group)}` }, name), standing(state), other(cause)]];
