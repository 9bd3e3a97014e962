// Who serves what, and with which configuration.

import { ask, askIfAllowed } from "./api.js";
import { h } from "./dom.js";
import { column, empty, facts, none, problems, standing, table } from "./components.js";
import { me } from "./permissions.js";
import { number, plain } from "./format.js";

export const cluster = {
  title: "Cluster",
  async load(_, signal) {
    const [seen, config, status] = await Promise.all([
      ask("/v1/cluster", { signal }),
      me().admin ? askIfAllowed("/v1/config", { signal }) : null,
      // A coordinator that is still loading has no overview.
      me().metrics ? ask("/v1/overview", { signal }).catch(() => null) : null,
    ]);
    return { seen, config, status };
  },
  view: ({ seen, config, status }) => [
    status && problems(status),
    facts([["Store", h("span", { class: "id" }, seen.clusterId ?? "not known yet")], ["Partitions", number(seen.partitions)]]),
    h("h2", null, "Coordinators"),
    seen.members.length === 0
      ? empty("Single coordinator. For failover, run several on etcd.")
      : table("Coordinators", [column("URL"), column("Version"), column("State")],
        seen.members.map((one) => [one.node, [address(one.url), plain(one.version), standing(one.leaving ? "LEAVING" : "ACTIVE")]])),
    h("h2", null, "Partitions"),
    table("Partitions", [column("Partition", "number"), column("State"), column("Owner"), column("Loads", "number")],
      seen.owners.map((one) => [one.partition, [String(one.partition), standing(one.state), address(one.url), number(one.loads)]])),
    config && [
      h("h2", null, "Configuration"),
      table("Configuration", [column("Key"), column("Value"), column("Description", "words")],
        config.keys.map((key) => [key.name, [
          h("code", null, key.name),
          h("code", { class: key.isDefault ? "usual" : "" }, plain(typeof key.value === "string" ? key.value : JSON.stringify(key.value))),
          plain(key.about),
        ]])),
    ],
  ],
};

/** Each coordinator has this page. */
function address(text) {
  if (!text) return none();
  return /^https?:\/\//.test(text) ? h("a", { href: `${text.replace(/\/$/, "")}/ui#/cluster`, rel: "noreferrer" }, plain(text)) : plain(text);
}
