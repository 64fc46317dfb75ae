// The line at the top of every page: whether the cluster can serve, and what needs attention.

import { Problem, request } from "./api.js";
import { bytes, count, number, percent } from "./format.js";
import { badge, html, link } from "./ui.js";

const TITLES_MAX = 2;

/**
 * Return the used share of the memory for objects.
 * @param {Api.ClusterView} cluster
 */
export const memoryShare = ({ memory_use: use }) => (use?.limit_bytes ? use.used_bytes / use.limit_bytes : 0);

/**
 * Return why this node cannot serve, or null if it can. This needs no right.
 * @param {import("./api.js").Reader} reader
 */
export const whyNotReady = (reader) =>
  request("/readyz", { signal: reader.timeLimit() }).then(
    () => null,
    (error) => (error instanceof Problem && error.status === 503 ? error.message : Promise.reject(error)),
  );

/** @param {Api.ClusterView} cluster */
export function statusLine(cluster) {
  const up = cluster.nodes.filter((node) => node.state !== "unreachable");
  const { warnings = [] } = cluster;
  // The line has its own place for the leader.
  const titles = warnings.filter(({ reason }) => reason !== "no_leader").map(titleOf);
  const versions = [...new Set(up.map((node) => node.version).filter(Boolean))];
  const free = up.flatMap((node) => node.storage?.disk_free_bytes ?? []);
  const memory = memoryShare(cluster);
  const state = !cluster.ready
    ? badge("Not serving", "bad")
    : warnings.some((group) => group.degrades)
      ? badge("Serving, degraded", "warning")
      : badge("Serving", "good");
  return html`
    <span role="status">${state}</span>
    ${titles.slice(0, TITLES_MAX).map((text) => html`<strong>${text}</strong>`)}
    ${titles.length > TITLES_MAX && link(`and ${number(titles.length - TITLES_MAX)} more`, "cluster", {})}
    <span>${cluster.leader ? html`Leader <b>${cluster.leader}</b>` : "No leader"}</span>
    ${link(`${up.length} of ${count(cluster.nodes.length, "node")}`, "cluster", {})}
    <span class="wide">${versions.length > 1 ? "Versions" : "Version"} <b>${versions.join(", ")}</b></span>
    ${free.length > 0 && fullest("Free disk", bytes(Math.min(...free)))}
    ${fullest("Memory", percent(memory))}`;
}

/** @param {Api.WarningGroup} group */
function titleOf({ title, kind, worst }) {
  const nodes = kind === "node" ? [...new Set(worst.map(({ name }) => name).filter(Boolean))] : [];
  return nodes.length ? `${title}: ${nodes.join(", ")}` : title;
}

/**
 * @param {string} label
 * @param {string} value
 */
const fullest = (label, value) =>
  html`<span class="wide" title="Of the fullest node">${label} <b>${value}</b></span>`;
