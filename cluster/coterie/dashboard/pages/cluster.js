// The members of the cluster, their disks, snapshots and backups.

import { button } from "../actions.js";
import { request } from "../api.js";
import { bytes, count, duration, number, percent, relative } from "../format.js";
import { memoryShare } from "../status.js";
import { badge, code, facts, heading, hint, link, meter, moment, section, small, table } from "../ui.js";
import { attention, warningLines } from "../warnings.js";

/** @type {import("../route.js").Page} */
export async function cluster(reader) {
  const view = await reader.get("/v1/cluster");
  const canUpgrade = view.nodes.every((node) => (node.newest_level ?? 0) > view.level);
  const backupAtMs = Math.max(...view.nodes.map((node) => node.backup_at_ms ?? 0));
  return [
    heading("Cluster", `As node ${view.node} sees it.`, backup(view.cluster)),
    !!view.warnings?.length && attention(view.warnings.flatMap(warningLines)),
    facts({
      Name: view.cluster,
      "Cluster id": view.cluster_id && code(view.cluster_id),
      Leader: view.leader,
      "Failures tolerated": [
        number(view.failures_tolerated),
        small(`of ${count(view.voters.length, "voter")}`),
      ],
      Term: number(view.term),
      "Log position": number(view.commit),
      "Last complete backup": backupAtMs ? moment(backupAtMs) : "none",
      "Feature level": [view.level, small(canUpgrade && ["Raise it with ", code("coterie upgrade finish")])],
    }),
    section(
      "Members",
      table(view.nodes, (node) => node.id, {
        Node: (node) => [node.id, small(node.http)],
        State: stateOf,
        Member: (node) => [node.member, small(node.why_not_promoted)],
        Version: (node) => node.version || null,
        Lag: (node) => (node.lag_ms == null ? null : duration(node.lag_ms)),
        "Resident memory": ({ memory }) => (memory === null ? null : meter(memory, percent(memory))),
        Actions: (node) =>
          view.ready && node.state === "follower" && node.member === "voter" && transfer(node.id),
      }),
      hint("To add, remove or replace a node, use ", code("coterie members")),
    ),
    view.memory_use && memorySection(view.memory_use, memoryShare(view)),
    section(
      "Snapshots and backups",
      table(view.nodes, (node) => node.id, {
        Node: (node) => node.id,
        Disk: ({ storage }) =>
          storage &&
          meter(1 - storage.disk_free_bytes / storage.disk_bytes, `${bytes(storage.disk_free_bytes)} free`),
        Log: ({ storage }) => bytes(storage?.log_bytes),
        "Newest snapshot": ({ storage }) =>
          storage &&
          (storage.snapshot_at_ms
            ? [bytes(storage.snapshot_bytes), small(relative(storage.snapshot_at_ms))]
            : "none yet"),
      }),
      hint("For regular backups, let a timer run ", code("coterie backup --keep 24 FOLDER")),
    ),
  ];
}

/**
 * @param {Api.MemoryUse} use
 * @param {number} share
 */
const memorySection = (use, share) =>
  section(
    "Memory",
    facts({
      "All objects": meter(share, `${bytes(use.used_bytes)} of ${bytes(use.limit_bytes)}`),
      ...Object.fromEntries(
        use.kinds.map(({ name, bytes: size }) => [
          name.replace(/^./, (first) => first.toUpperCase()),
          bytes(size),
        ]),
      ),
    }),
    use.tubes.length > 0 &&
      table(use.tubes, (tube) => tube.name, {
        "Largest tubes": ({ name }) => link(name, "tube", { name }),
        Memory: (tube) => bytes(tube.bytes),
      }),
    use.finished_kept_ms !== null &&
      hint(`Finished jobs have room for only ${duration(use.finished_kept_ms)}, less than their keep.`),
    hint("Finished jobs, errors, keys and slots have their own limits, and take no room from objects."),
  );

/** @param {Api.NodeView} node */
function stateOf({ state, last_heard_ms: ms }) {
  if (state === "unreachable") return [badge(state, "bad"), small(ms && `for ${duration(ms)}`)];
  return badge(state, state === "leader" ? "good" : "plain");
}

/** @param {string} to */
const transfer = (to) =>
  button({
    label: "Make leader",
    question: `Make ${to} the leader?`,
    effect: "Requests pause for a moment. Sessions and locks are not affected.",
    needs: ["admin cluster"],
    async run(send) {
      await send("POST /v1/cluster/transfer", {}, { to });
      return `${to} is the leader.`;
    },
  });

/** @param {string} name */
const backup = (name) =>
  button({
    label: "Download backup",
    question: "Download a backup?",
    effect: "The file contains the whole state, including the bodies of jobs. The cluster keeps serving.",
    needs: ["admin backups"],
    async run() {
      const response = await request("/v1/cluster/backup");
      const href = URL.createObjectURL(await response.blob());
      const download = `${name}-${new Date().toISOString().slice(0, 10)}.backup`;
      Object.assign(document.createElement("a"), { href, download }).click();
      URL.revokeObjectURL(href);
      return "Check that the file is complete with “coterie backup verify”.";
    },
  });
