// The first page: what needs attention now, and the charts of all tubes, pools and rooms.

import { request } from "../api.js";
import { client } from "../clients.js";
import { bytes, count, duration, number, percent } from "../format.js";
import { may } from "../rights.js";
import { ALMOST_FULL, memoryShare, troubleOf } from "../status.js";
import { allTrends } from "../trends.js";
import { badge, heading, hint, html, link } from "../ui.js";

/** @import { ComponentChildren as Content } from "preact" */
/** @import { Tone } from "../ui.js" */
/** @typedef {[label: string, tone: Tone, text: Content]} Line */

const DEADLOCKS_MAX = 3;
const LIST = new Intl.ListFormat("en");

/**
 * For each reason: its label and tone, the page of an object with its parameters, and the text after its name.
 * @type {Record<Api.WarningGroup["reason"], [string, Tone, string, {state?: string}, (value: number) => string]>}
 */
const REASONS = {
  tube_failing: ["Failing tube", "bad", "tube", {}, (n) => `keeps failing, with ${count(n, "job")} to retry`],
  jobs_failed: ["Failed jobs", "bad", "tube", { state: "failed" }, (n) => `has ${count(n, "failed job")}`],
  workers_dying: ["Workers die", "warning", "tube", {}, (n) => `has ${count(n, "job")} whose workers died`],
  schedule_failing: ["Failing schedule", "bad", "pool", {}, (n) => `has ${count(n, "failing schedule")}`],
  runs_failed: ["Failed runs", "bad", "pool", {}, (n) => `has given up ${count(n, "run")}`],
  schedule_late: ["Late run", "warning", "pool", {}, (ms) => `has a run that is ${duration(ms)} late`],
  tube_behind: ["Behind", "warning", "tube", { state: "ready" }, (ms) => `is ${duration(ms)} behind`],
  lock_wait: ["Long wait", "warning", "lock", {}, (ms) => `has had a waiter for ${duration(ms)}`],
  token_expires: ["Token expiry", "warning", "token", {}, expiryText],
};

/** @param {number} ms the time since the expiry */
function expiryText(ms) {
  const when = ms < 0 ? `expires in ${duration(-ms)}` : `expired ${duration(ms)} ago`;
  return `${when}; give its clients a new one, and delete it`;
}

/** @type {import("../route.js").Page} */
export async function overview(reader) {
  const [{ warnings, incomplete }, cycles, cluster, isCurrent, trends] = await Promise.all([
    reader.get("/v1/warnings"),
    may("read sessions") ? reader.get("/v1/deadlocks") : null,
    may("read cluster") ? reader.get("/v1/cluster") : null,
    // This needs no right.
    request("/readyz", { signal: reader.signal }).then(Boolean, () => false),
    allTrends(reader),
  ]);
  const problems = [
    ...(cluster ? [...nodeLines(cluster), ...memoryLines(cluster)] : []),
    ...deadlockLines(cycles?.deadlocks ?? []),
    ...warnings.flatMap(warningLines),
  ];
  const unchecked = [
    !isCurrent && "recent changes (this node cannot serve)",
    !cluster && "the nodes",
    !cycles ? "deadlocks" : !cycles.complete && "some sessions",
    ...incomplete.map((kind) => `${kind} after the first 5,000`),
    !["jobs", "tasks", "locks"].every((kind) => may(`read ${kind}`)) && "objects that you may not read",
  ].filter((text) => text !== false);
  /** @type {Line} */
  const calm = unchecked.length
    ? ["Partly checked", "plain", "No problem was found in the part that could be checked."]
    : ["All clear", "good", "No deadlocks, long lock waits, late runs, job backlogs, or failing work."];
  const lines = [...(problems.length ? problems : [calm]), ...(cluster?.ready ? [tolerance(cluster)] : [])];
  return [
    heading("Overview", "What needs attention now, and the work of the cluster over time."),
    html`
      <ul class="card attention" aria-label="Needs attention">
        ${lines.map(([label, tone, text]) => html`<li>${badge(label, tone)}<span>${text}</span></li>`)}
      </ul>`,
    unchecked.length > 0 && hint(`Not checked: ${LIST.format(unchecked)}.`),
    trends,
  ];
}

/**
 * @param {Api.ClusterView} cluster
 * @returns {Line[]}
 */
const nodeLines = ({ nodes }) =>
  nodes
    .filter(troubleOf)
    .map((node) => ["Node", "bad", [link(node.id, "cluster", {}), ` ${troubleOf(node)}`]]);

/**
 * @param {Api.ClusterView} cluster
 * @returns {Line[]}
 */
function memoryLines(cluster) {
  const { why_full: why, memory_use: use } = cluster;
  const share = memoryShare(cluster);
  /** @type {Line[]} */
  const lines = (use?.warnings ?? []).map((text) => ["Memory", "bad", text]);
  const page = link("The cluster", "cluster", {});
  if (why) lines.unshift(["Full", "bad", [page, ` refuses new data: ${why}`]]);
  else if (share > ALMOST_FULL) lines.push(["Memory", "warning", [page, ` is ${percent(share)} full`]]);
  for (const { name, bytes: size } of use?.tubes ?? [])
    if (lines.length && use && size > use.limit_bytes / 10)
      lines.push(["Large tube", "warning", ["Tube ", link(name, "tube", { name }), ` uses ${bytes(size)}`]]);
  return lines;
}

/**
 * @param {Api.ClusterView} cluster
 * @returns {Line}
 */
function tolerance({ failures_tolerated: spare, voters }) {
  const cluster = link("The cluster", "cluster", {});
  if (spare)
    return ["Nodes", "good", [cluster, ` can still tolerate the failure of ${count(spare, "node")}`]];
  return ["Nodes", voters.length > 1 ? "bad" : "plain", [cluster, " cannot tolerate the failure of a voter"]];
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
      ["Sessions ", sessions.map((id, at) => [at > 0 && " and ", client(id)]), " wait for each other"],
    ]);
  const more = deadlocks.length - lines.length;
  return more ? [...lines, ["Deadlock", "bad", link(`And ${number(more)} more`, "locks", {})]] : lines;
}

/**
 * @param {Api.WarningGroup} group
 * @returns {Line[]}
 */
function warningLines({ reason, count: total, worst }) {
  const [label, tone, page, params, text] = REASONS[reason];
  const kind = { tube: "Tube", pool: "Pool", lock: "Lock", token: "Access token" }[page];
  /** @type {Content[]} */
  const texts = worst.map(({ name, value }) => [
    `${kind} `,
    page === "token" ? link(name, "tokens", {}) : link(name, page, { name, ...params }),
    ` ${text(value)}`,
  ]);
  if (total > worst.length) texts.push(`And ${count(total - worst.length, `more ${page}`)}`);
  return texts.map((one) => [label, tone, one]);
}
