// Show the warnings of the server, which has all rules and texts: see `api/conditions.py`.

import { href } from "./route.js";
import { badge, code, html, link, more, small } from "./ui.js";

/** @import { ComponentChildren as Content } from "preact" */
/** @typedef {[label: string, tone: import("./ui.js").Tone, text: Content]} Line */

/** @param {Line[]} lines */
export const attention = (lines) => html`
  <ul class="card attention" aria-label="Needs attention">
    ${lines.map(([label, tone, text]) => html`<li>${badge(label, tone)}<span>${text}</span></li>`)}
  </ul>`;

/**
 * @param {Api.WarningGroup} group
 * @returns {Line[]}
 */
export function warningLines(group) {
  const { title, severity, count, worst } = group;
  /** @type {Content[]} */
  const texts = worst.map((one) => [linked(group, one), small(one.advice && withCommands(one.advice))]);
  if (count > worst.length)
    texts.push(more(count - worst.length, group.kind === "principal" ? href("usage") : undefined));
  return texts.map((text) => [title, severity === "critical" ? "bad" : "warning", text]);
}

/**
 * Return the text, in which the name is a link. Without a name, its first words are.
 * @param {Api.WarningGroup} group
 * @param {Api.AffectedObject} object
 */
function linked(group, { name, text }) {
  const target = pageOf(group, name);
  const [before, ...after] = text.split(`"${name}"`);
  if (name && after.length) return [capitalized(before), link(name, ...target), after.join(`"${name}"`)];
  // These texts can begin with the name of a node, which must keep its case.
  const sentence = text.replace(/^(a certificate|the|no|new|objects|nodes) /, capitalized);
  const [start] = sentence.split(/[:;,] | \(/);
  return [link(start, ...target), sentence.slice(start.length)];
}

/**
 * @param {Api.WarningGroup} group
 * @param {string} name
 * @returns {[page: string, params: import("./api.js").Params]}
 */
function pageOf({ kind, reason }, name) {
  if (["tube", "schedule", "pool", "lock", "resource", "room"].includes(kind))
    return [kind, { name, state: reason === "jobs_failed" ? "failed" : null }];
  if (kind === "semaphore") return ["semaphores", { search: name }];
  return [{ token: "tokens", principal: "usage" }[kind] ?? "cluster", {}];
}

/** @param {string} advice */
const withCommands = (advice) =>
  capitalized(advice)
    .split("`")
    .map((part, at) => (at % 2 ? code(part) : part));

/** @param {string} text */
const capitalized = (text) => text.replace(/^./, (first) => first.toUpperCase());
