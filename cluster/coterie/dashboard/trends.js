// The charts of tubes, pools and rooms, from the samples of this node.

import { chart } from "./chart.js";
import { ZONE, count, duration, number } from "./format.js";
import { changed, current } from "./route.js";
import { empty, hint, html, tabs } from "./ui.js";

/** @import { Reader } from "./api.js" */
/** @import { Unit } from "./chart.js" */
/** @typedef {keyof typeof CHARTS} Kind */
/** @typedef {[title: string, unit: Unit, lines: [series: string, label: string, import("./ui.js").Tone][]]} Layout */

const PERIODS_MS = { hour: 3_600_000, day: 86_400_000 };

/** @type {Unit} */
const NUMBER = {
  format: (value) =>
    value.toLocaleString("en", { notation: "compact", maximumSignificantDigits: value < 10 ? 2 : 3 }),
  current: number,
};
/** For rare events, which would make a line zigzag. */
const STEPS = { ...NUMBER, isStepped: true };
/** @type {Unit} */
const DURATION = {
  format: (ms) => (ms ? duration(ms) : "0s"),
  ticks: [1_000, 60_000, 3_600_000, 86_400_000].flatMap((unit) => [1, 2, 5, 10, 20].map((n) => n * unit)),
};

/** @satisfies {Record<string, Layout[]>} */
// prettier-ignore
const CHARTS = {
  tube: [
    ["Jobs per minute", NUMBER, [["finished_per_minute", "Finished", "good"], ["failed_per_minute", "Failed attempts", "bad"]]],
    ["Jobs", NUMBER, [["ready", "Ready", "info"], ["reserved", "Reserved", "good"], ["delayed", "Delayed", "plain"], ["retrying", "Retrying", "warning"], ["failed", "Failed", "bad"]]],
    ["Age of the oldest job", DURATION, [["oldest_ready_ms", "Ready for", "warning"]]],
  ],
  pool: [
    ["Tasks per minute", STEPS, [["finished_per_minute", "Finished", "good"], ["failed_per_minute", "Failed", "bad"]]],
    ["Tasks and workers", STEPS, [["free", "Free", "warning"], ["held", "Running", "good"], ["workers", "Workers", "plain"]]],
  ],
  room: [
    ["Visitors", NUMBER, [["waiting", "Waiting", "warning"], ["active", "Active", "good"]]],
    ["Wait of the last visitor", DURATION, [["estimated_wait_ms", "Estimated", "info"]]],
  ],
};

/**
 * Return the section with the charts of one object.
 * @param {Reader} reader
 * @param {Kind} kind
 * @param {string} name
 */
export async function trendsOf(reader, kind, name) {
  const { charts, complete, isUnused } = await load(reader, kind, name, CHARTS[kind]);
  if (isUnused) return null;
  return section(charts, !complete && `This ${kind} has no samples, because there are too many.`);
}

/**
 * Return the section with the sums of all objects that the user may read.
 * @param {Reader} reader
 */
export async function allTrends(reader) {
  const parts = await Promise.all([
    load(reader, "tube", "", CHARTS.tube.slice(0, 2)),
    load(reader, "pool", "", CHARTS.pool.slice(0, 1)),
    load(reader, "room", "", CHARTS.room.slice(0, 1)),
  ]);
  const partial = parts.filter((part) => !part.complete).map((part) => count(part.objects, part.kind));
  return section(
    parts.flatMap((part) => part.charts),
    partial.length > 0 && `These are the sums of only ${partial.join(" and ")}, because there are too many.`,
  );
}

const period = () => (current().query.period === "day" ? "day" : "hour");

/**
 * @param {Reader} reader
 * @param {Kind} kind
 * @param {string} name
 * @param {Layout[]} layouts
 */
async function load(reader, kind, name, layouts) {
  const periodMs = PERIODS_MS[period()];
  const view = await reader.get("/v1/trends", { kind, name, period: period() });
  const times = Object.values(view.series)[0].map((_, at) => view.start_ms + at * view.step_ms);
  const charts = layouts.map(([title, unit, parts]) => {
    const lines = parts.map(([series, label, tone]) => ({
      label,
      tone,
      values: view.series[series],
      current: view.current?.[series],
    }));
    return chart({ title, unit, times, periodMs, lines });
  });
  const isUnused = kind === "pool" && times.length > 0 && !(await hadWorker(reader, name, view));
  return { ...view, kind, isUnused, charts: times.length && !isUnused ? charts : [] };
}

/**
 * Return whether any sample of this node shows a worker of a pool, or of any pool if the name is empty.
 * @param {Reader} reader
 * @param {string} name
 * @param {Api.Trends} view Of the current period.
 */
async function hadWorker(reader, name, view) {
  // A worker that came and left between two samples shows only in the counts of its tasks.
  const showsWorker = (/** @type {Api.Trends} */ { series }) =>
    ["workers", "finished_per_minute", "failed_per_minute"].some((one) => series[one].some(Boolean));
  return (
    showsWorker(view) || showsWorker(await reader.get("/v1/trends", { kind: "pool", name, period: "day" }))
  );
}

/**
 * @param {import("preact").ComponentChildren[]} charts
 * @param {string | false} warning
 */
const section = (charts, warning) => html`
  <section class="trends">
    ${tabs(
      Object.keys(PERIODS_MS).map((one) => [`Last ${one}`, changed({ period: one }), one === period()]),
      "Period of the charts",
    )}
    <div>${charts.length ? charts : !warning && empty("No samples yet. The node takes one every 10 seconds.")}</div>
    ${hint(warning && html`<b class="warning">${warning} </b>`, `The lines are means of this node's samples since its start. A gap is a time without samples. Times are in ${ZONE}.`)}
  </section>`;
