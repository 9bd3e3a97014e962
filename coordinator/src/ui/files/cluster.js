// The Cluster page: the coordinators, the owner of each partition and, for an admin, this coordinator's configuration.
//
// The clients (the names under which jobs commit) are divided among partitions. One coordinator at a time owns each.

import { request, requestIfAllowed } from "./api.js";
import { column, dash, emptyMessage, healthNotices, propertyList, stateBadge, table } from "./components.js";
import { h } from "./dom.js";
import { escapeInvisible, formatNumber } from "./format.js";
import { currentUser } from "./permissions.js";

/** @typedef {import("./dom.js").Content} Content */

/** @type {import("./app.js").Page} */
export const clusterPage = {
  title: "Cluster",

  async load(_route, signal) {
    const user = currentUser();
    const [cluster, config, overview] = await Promise.all([
      request("/v1/cluster", { signal }),
      user.admin ? requestIfAllowed("/v1/config", { signal }) : null,
      // A coordinator that is still loading has no overview, but this page must work then too.
      user.metrics ? request("/v1/overview", { signal }).catch(() => null) : null,
    ]);
    return { cluster, config, overview };
  },

  view({ cluster, config, overview }) {
    return [
      overview && healthNotices(overview),
      propertyList([
        // The cluster id identifies the stored data, so the page labels it Store.
        ["Store", h("span", { class: "id" }, cluster.clusterId ?? "not known yet")],
        ["Partitions", formatNumber(cluster.partitions)],
      ]),
      h("h2", null, "Coordinators"),
      coordinatorsTable(cluster.members),
      h("h2", null, "Partitions"),
      partitionsTable(cluster.owners),
      config && [h("h2", null, "Configuration"), configurationTable(config.keys)],
    ];
  },
};

/**
 * Returns the table of the cluster's coordinators.
 * @param {{node: string, url: string, version: string, leaving: boolean}[]} members Empty for a single coordinator.
 * @returns {Content}
 */
function coordinatorsTable(members) {
  if (members.length === 0) return emptyMessage("Single coordinator. For failover, run several on etcd.");
  const rows = members.map(({ node, url, version, leaving }) => ({
    key: node,
    cells: [coordinatorLink(url), escapeInvisible(version), stateBadge(leaving ? "LEAVING" : "ACTIVE")],
  }));
  return table("Coordinators", [column("URL"), column("Version"), column("State")], rows);
}

/**
 * Returns the table of the partitions and their owners.
 * @param {{partition: number, state: string, url: ?string, loads: number}[]} owners `loads` counts how often a
 *   coordinator has loaded the partition from the store.
 * @returns {Content}
 */
function partitionsTable(owners) {
  const columns = [column("Partition", "number"), column("State"), column("Owner"), column("Loads", "number")];
  const rows = owners.map(({ partition, state, url, loads }) => ({
    key: partition,
    cells: [String(partition), stateBadge(state), coordinatorLink(url), formatNumber(loads)],
  }));
  return table("Partitions", columns, rows);
}

/**
 * Returns the table of the coordinator's settings, with the default values greyed out.
 * @param {{name: string, value: any, isDefault: boolean, about: string}[]} settings
 * @returns {Content}
 */
function configurationTable(settings) {
  const rows = settings.map(({ name, value, isDefault, about }) => {
    const valueText = typeof value === "string" ? value : JSON.stringify(value);
    return {
      key: name,
      cells: [
        h("code", null, name),
        h("code", { class: isDefault ? "usual" : "" }, escapeInvisible(valueText)),
        escapeInvisible(about),
      ],
    };
  });
  return table("Configuration", [column("Key"), column("Value"), column("Description", "words")], rows);
}

/**
 * Returns a coordinator's URL as a link to its own Cluster page, or a dash if there is no URL.
 * @param {?string} url
 * @returns {Content}
 */
function coordinatorLink(url) {
  if (!url) return dash();
  const label = escapeInvisible(url);
  // Each coordinator reports its own URL. Other schemes, such as `javascript:`, must not become links.
  const isHttp = /^https?:\/\//.test(url);
  if (!isHttp) return label;
  const baseUrl = url.replace(/\/$/, "");
  return h("a", { href: `${baseUrl}/ui#/cluster`, rel: "noreferrer" }, label);
}
