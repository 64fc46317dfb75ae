// The line at the top of every page: whether the cluster can serve, and what needs attention.

import { bytes, count, number, percent } from "./format.js";
import { badge, html, link } from "./ui.js";

// As in deploy/alerts.yaml.
const LAG_MAX = 10_000;
const DISK_FREE_MIN = 2 * 1_024 ** 3;
const RESIDENT_MAX = 1.25;
export const ALMOST_FULL = 0.8;

/**
 * Return the most serious problem of a node, if it has one.
 * @param {Api.NodeView} node
 */
export function troubleOf(node) {
  if (node.member === "lost") return "has lost its data";
  if (node.state === "unreachable") return "is unreachable";
  if (node.diverged) return "has a different state";
  if (node.storage?.missing_file) return "has lost data files: make a backup now";
  if (node.problems.length) return `has a problem: ${node.problems[0]}`;
  if (node.storage?.snapshot_error) return "cannot write a snapshot";
  if (node.expired_certificates.length) return "has an expired certificate";
  if (node.lag > LAG_MAX) return `is ${number(node.lag)} entries behind`;
  if (node.why_not_ready && node.member === "voter") return "is not ready";
  if ((node.memory ?? 0) > RESIDENT_MAX) return "uses more than its memory_max";
  if (node.storage && node.storage.disk_free_bytes < DISK_FREE_MIN) return "is low on disk space";
  return null;
}

/**
 * Return the used share of the memory for objects.
 * @param {Api.ClusterView} cluster
 */
export const memoryShare = ({ memory_use: use }) => (use?.limit_bytes ? use.used_bytes / use.limit_bytes : 0);

/** @param {Api.ClusterView} cluster */
export function statusLine(cluster) {
  const up = cluster.nodes.filter((node) => node.state !== "unreachable");
  const troubles = cluster.nodes.filter(troubleOf).map((node) => `${node.id} ${troubleOf(node)}`);
  if (cluster.ready && !cluster.failures_tolerated && cluster.nodes.length > 1)
    troubles.push("No further voter may fail");
  if (cluster.uncommitted_voters.length) troubles.push("A change of the members is not committed");
  if (cluster.why_full) troubles.push("New data is refused");
  const versions = [...new Set(up.map((node) => node.version).filter(Boolean))];
  const free = up.flatMap((node) => node.storage?.disk_free_bytes ?? []);
  const memory = memoryShare(cluster);
  const state = !cluster.ready
    ? badge("Not serving", "bad")
    : troubles.length
      ? badge("Serving, degraded", "warning")
      : badge("Serving", "good");
  return html`
    <span role="status">${state}</span>
    ${troubles.map((text) => html`<strong>${text}</strong>`)}
    <span>${cluster.leader ? html`Leader <b>${cluster.leader}</b>` : "No leader"}</span>
    ${link(`${up.length} of ${count(cluster.nodes.length, "node")}`, "cluster", {})}
    <span class="wide">${versions.length > 1 ? "Versions" : "Version"} <b>${versions.join(", ")}</b></span>
    ${free.length > 0 && fullest("Free disk", bytes(Math.min(...free)))}
    ${fullest("Memory", percent(memory))}`;
}

/**
 * @param {string} label
 * @param {string} value
 */
const fullest = (label, value) =>
  html`<span class="wide" title="Of the fullest node">${label} <b>${value}</b></span>`;
