// A chart of values over time. uPlot draws the lines, and Preact everything that is text.

import { h } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { NONE, time } from "./format.js";
import { html } from "./ui.js";

/**
 * @typedef {object} Line
 * @property {string} label
 * @property {import("./ui.js").Tone} tone
 * @property {(number | null)[]} values Null is a gap.
 * @property {number} [current] The present value. Without one, the last of the values is shown.
 *
 * @typedef {object} Props
 * @property {string} title
 * @property {number[]} times Of the values, in milliseconds since 1970.
 * @property {number} periodMs The width of the chart, which ends at the last time.
 * @property {Line[]} lines
 * @property {Unit} unit
 *
 * @typedef {{format: (value: number) => string, ticks?: number[], isStepped?: boolean, current?: (value: number) => string}} Unit
 */

const HEIGHT = 140;
const FONT = "11px sans-serif";
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });

/**
 * Return a chart. It keeps its canvas while its title and period stay the same.
 * @param {Props} props
 */
export const chart = (props) => h(Chart, { key: `${props.title} ${props.periodMs}`, ...props });

/** @param {Props} props */
function Chart(props) {
  const { title, times, lines, unit } = props;
  const figure = useRef(/** @type {HTMLElement | null} */ (null));
  const plot = useRef(/** @type {uPlot | null} */ (null));
  const [pointed, setPointed] = useState(/** @type {number | null} */ (null));

  useLayoutEffect(() => {
    const element = /** @type {HTMLElement} */ (figure.current);
    const area = /** @type {HTMLElement} */ (element.lastElementChild);
    const made = (plot.current = new uPlot(options(props, element, setPointed), undefined, area));
    const size = new ResizeObserver(() => made.setSize({ width: area.clientWidth, height: HEIGHT }));
    size.observe(area);
    // The colors change with the system, and with the button of the page.
    const redraw = () => made.redraw();
    const system = matchMedia("(prefers-color-scheme: dark)");
    const theme = new MutationObserver(redraw);
    system.addEventListener("change", redraw);
    theme.observe(document.documentElement, { attributes: true });
    return () => {
      size.disconnect();
      theme.disconnect();
      system.removeEventListener("change", redraw);
      made.destroy();
    };
  }, []);
  useLayoutEffect(() => plot.current?.setData([times, ...lines.map((line) => line.values)]), [lines]);

  const at = pointed !== null && pointed < times.length ? pointed : times.length - 1;
  const legend = lines.map(({ label, tone, values, current }) => {
    const mean = values[at] == null ? NONE : unit.format(values[at]);
    const text = pointed === null && current != null ? (unit.current ?? unit.format)(current) : mean;
    return html`<li class=${tone}>${label} <b>${text}</b></li>`;
  });
  return html`
    <figure class="card chart" ref=${figure}>
      <figcaption>${title}<small>${pointed === null ? "" : `mean at ${time(times[at])}`}</small></figcaption>
      <ul>${legend}</ul>
      <div role="img" aria-label=${lines.map((line) => describe(line, props)).join(" ")} />
    </figure>`;
}

/**
 * Return a line as text, for screen readers.
 * @param {Line} line
 * @param {Props} props
 */
function describe({ label, values }, { times, unit }) {
  const known = values.filter((value) => value !== null);
  const [least, most] = [Math.min(...known), Math.max(...known)];
  if (least === most) return `${label}: always ${unit.format(most)}.`;
  const when = time(times[values.indexOf(most)]);
  return `${label}: from ${unit.format(least)} to ${unit.format(most)}, highest at ${when}.`;
}

/**
 * @param {Props} props
 * @param {HTMLElement} figure A canvas cannot use the variables of CSS, so it takes its colors from here.
 * @param {(index: number | null) => void} onPoint
 * @returns {uPlot.Options}
 */
function options({ lines, unit, periodMs }, figure, onPoint) {
  const color = (/** @type {string} */ part) => getComputedStyle(figure.querySelector(part) ?? figure).color;
  const grid = { stroke: () => getComputedStyle(figure).borderColor, width: 1 };
  const axis = { stroke: () => color("small"), font: FONT, ticks: { show: false } };
  return {
    width: figure.clientWidth,
    height: HEIGHT,
    ms: 1,
    padding: [8, 14, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false }, points: { show: false } },
    hooks: { setCursor: [({ cursor }) => onPoint(cursor.idx ?? null)] },
    scales: {
      x: { range: ({ data: [times] }) => [times[times.length - 1] - periodMs, times[times.length - 1]] },
      y: { range: (_plot, _least, most) => [0, Math.max(unit.ticks?.[0] ?? 1, most * 1.1)] },
    },
    axes: [
      { ...axis, size: 24, space: 70, grid: { show: false }, values: (_, all) => all.map(CLOCK.format) },
      { ...axis, size: 52, space: 28, grid, incrs: unit.ticks, values: (_, all) => all.map(unit.format) },
    ],
    series: [
      {},
      ...lines.map(({ tone }) => ({
        stroke: () => color(`li.${tone}`),
        fill: () => color(`li.${tone}`).replace(")", ", 0.12)"),
        width: 1.5,
        paths: unit.isStepped ? uPlot.paths.stepped?.({ align: -1 }) : undefined,
        points: { show: false, size: 4, filter: isolatedPoints },
      })),
    ],
  };
}

/**
 * Return the positions of the values between two gaps, which no line would show.
 * @param {uPlot} plot
 * @param {number} line
 */
function isolatedPoints(plot, line) {
  const values = [...plot.data[line]];
  return [...values.keys()].filter((at) => values[at - 1] == null && values[at + 1] == null);
}
