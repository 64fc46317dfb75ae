// The first page: what needs attention now, and the charts of all tubes, pools and rooms.

import { sessionLink } from "../sessions.js";
import { count } from "../format.js";
import { may } from "../rights.js";
import { href } from "../route.js";
import { allTrends } from "../trends.js";
import { heading, hint, link, more } from "../ui.js";
import { attention, warningLines } from "../warnings.js";

/** @import { Line } from "../warnings.js" */

const DEADLOCKS_MAX = 3;
const LIST = new Intl.ListFormat("en");

/** @type {import("../route.js").Page} */
export async function overview(reader, { all }) {
  const [{ warnings, incomplete, restricted }, cycles, cluster, trends] = await Promise.all([
    reader.get("/v1/warnings", { all }),
    may("read sessions") ? reader.get("/v1/deadlocks") : null,
    may("read cluster") ? reader.get("/v1/cluster") : null,
    allTrends(reader),
  ]);
  const problems = [
    ...(cluster?.warnings ?? []).flatMap(warningLines),
    ...deadlockLines(cycles?.deadlocks ?? []),
    ...warnings.flatMap(warningLines),
  ];
  const unchecked = [
    !reader.isCurrent && "recent changes (this node cannot serve)",
    !cluster && "the nodes",
    !cycles ? "deadlocks" : !cycles.complete && "some sessions",
    ...incomplete.map((kind) => `${kind} after the first 5,000`),
    !!restricted && "objects that you may not read",
  ].filter((text) => text !== false);
  /** @type {Line} */
  const calm = unchecked.length
    ? ["Partly checked", "plain", "No problem was found in the part that could be checked."]
    : ["All clear", "good", "No deadlocks, long lock waits, late runs, job backlogs, or failing work."];
  const lines = [...(problems.length ? problems : [calm]), ...(cluster?.ready ? tolerance(cluster) : [])];
  return [
    heading("Overview", "What needs attention now, and the work of the cluster over time."),
    attention(lines),
    unchecked.length > 0 && hint(`Not checked: ${LIST.format(unchecked)}.`),
    trends,
  ];
}

/**
 * @param {Api.ClusterView} cluster
 * @returns {Line[]}
 */
function tolerance({ failures_tolerated: spare, nodes }) {
  const cluster = link("The cluster", "cluster", {});
  if (spare)
    return [["Nodes", "good", [cluster, ` can still tolerate the failure of ${count(spare, "node")}`]]];
  // A cluster of several nodes has a warning instead.
  return nodes.length > 1 ? [] : [["Nodes", "plain", [cluster, " cannot tolerate the failure of a voter"]]];
}

/**
 * @param {Api.Deadlock[]} deadlocks
 * @returns {Line[]}
 */
function deadlockLines(deadlocks) {
  /** @type {Line[]} */
  const lines = deadlocks
    .slice(0, DEADLOCKS_MAX)
    .map(({ likely, sessions }) => [
      likely ? "Deadlock" : "Possible deadlock",
      likely ? "bad" : "warning",
      ["Sessions ", sessions.map((id, at) => [at > 0 && " and ", sessionLink(id)]), " wait for each other"],
    ]);
  const rest = more(deadlocks.length - lines.length, href("locks", { all: true }));
  return rest ? [...lines, ["Deadlock", "bad", rest]] : lines;
}
