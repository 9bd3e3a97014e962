// The jobs that need attention, the coordinator's last hour, and the oldest stuck transactions.

import { ask, askIfAllowed } from "./api.js";
import { MAX_CLIENTS, loadJobs } from "./job-search.js";
import { h } from "./dom.js";
import { needingAttention } from "./interruptions.js";
import { column, empty, notice, problems, spark, standing, table, transaction } from "./components.js";
import { mayRead } from "./permissions.js";
import { age, clock, many, number, plain } from "./format.js";
import { since } from "./stuck.js";

const A_MINUTE = 6;
/** From this age on, what is prepared is worth a look. */
const LATE_MS = 600_000;

export const overview = {
  title: "Overview",
  async load(_, signal) {
    const now = await ask("/v1/overview", { signal });
    // The lists need every partition. Their failure must not hide the warnings that explain it.
    const optional = (load) => now.ready && load().catch((error) => {
      if (!now.warnings.includes(error.message)) now.warnings.push(error.message);
      return null;
    });
    const [listing, stuck, events] = await Promise.all([
      mayRead() && optional(() => loadJobs("", signal)),
      optional(() => askIfAllowed("/v1/stuck", { query: { olderThanMs: 60_000, pageSize: 6 }, signal })),
      optional(() => askIfAllowed("/v1/events", { query: { pageSize: 8 }, signal })),
    ]);
    return { now, listing, stuck, events };
  },
  view: ({ now, listing, stuck, events }) => [
    problems(now),
    listing && needingAttention(listing.jobs),
    unchecked(listing),
    tiles(now),
    h("p", { class: "note" }, [
      many(now.totals.clients, "client"),
      many(sum(now.totals.outcomes), "retained outcome"),
      `${number(now.totals.queued)} queued`,
      `version ${plain(now.version)}`,
      `up for ${age(now.servingForMs)}`,
    ].join("  ·  ")),
    h("div", { class: "halves" }, stuck && longest(stuck), events && changes(events)),
  ],
};

/** A job that the page cannot see must not pass for a healthy one. */
function unchecked(listing) {
  const hint = (why) => notice("hint", `Parked and paused jobs may be missing: ${why}.`);
  if (!listing) return hint(mayRead() ? "the clients cannot be listed" : "your token may not read any client");
  return [
    listing.visible && hint(`your permissions cover only ${listing.visible.join(", ")}`),
    listing.isCut && hint(`only the first ${number(MAX_CLIENTS)} clients are checked`),
  ];
}

const sum = (counts) => Object.values(counts).reduce((all, count) => all + count, 0);

function tiles({ totals, oldest, points }) {
  const live = totals.transactions;
  const each = (pick) => points.map(pick);
  const late = oldest.preparedMs >= LATE_MS;
  const rate = (name, pick) => {
    const counts = each(pick);
    const minutes = counts.map((_, at) => sum(counts.slice(Math.max(0, at + 1 - A_MINUTE), at + 1)));
    return [name, number(minutes.at(-1) ?? 0), "in the last minute", minutes.slice(A_MINUTE - 1)];
  };
  const ages = each((point) => point.oldestPreparedMs);
  return h("ul", { class: "tiles" }, [
    ["Oldest prepared", oldest.preparedMs ? age(oldest.preparedMs) : "–", late ? "overdue: see Stuck" : "waiting for its job", ages, late, age],
    ["Prepared", number(live.PREPARED), "awaiting commit or abort", each((point) => point.prepared)],
    ["Decided, not yet applied", number(live.COMMITTING + live.ABORTING),
      `${many(totals.pendingAcks, "acknowledgement")} pending`, each((point) => point.ending)],
    ["Open", number(live.OPEN), oldest.openMs ? `oldest ${age(oldest.openMs)}` : "no open transactions", each((point) => point.open)],
    rate("Committed", (point) => point.committed),
    rate("Aborted", (point) => point.aborted),
  ].map(([name, value, about, values, isLate, told = number]) =>
    h("li", { key: name, class: isLate ? "late" : undefined },
      h("span", { class: "name" }, name),
      h("span", { class: "figure" }, value),
      h("span", { class: "about" }, about),
      spark(values, `${name} in the last hour: highest ${told(Math.max(0, ...values))}`))));
}

const longest = (list) =>
  h("section", { key: "longest" },
    h("h2", null, "Oldest stuck transactions"),
    list.items.length === 0
      ? empty("No transactions stuck for a minute or longer.")
      : table("Oldest stuck transactions", [column("Transaction"), column("State")],
        list.items.map((item) =>
          [item.txn.clientName + item.txn.txnId, [transaction(item.txn), since(item)]])),
    list.items.length > 0 && h("p", { class: "note" }, h("a", { href: "#/stuck" }, "View all stuck transactions")));

const changes = (feed) =>
  h("section", { key: "changes" },
    h("h2", null, "Latest changes"),
    feed.items.length === 0
      ? empty("Nothing has changed since the coordinator started.")
      : table("Latest changes", [column("Transaction"), column("New state"), column("Time")],
        feed.items.toReversed().map((item) =>
          [item.clientName + item.txnId + item.to, [transaction(item), standing(item.to), clock(item.time)]])));
