// The history of locks: which session held one at which time.

import { ZONE, duration, time } from "../format.js";
import { may } from "../rights.js";
import { changed } from "../route.js";
import { badge, empty, filter, heading, hint, html, notice, pager, small, table } from "../ui.js";

const MINUTE_MS = 60_000;
const LANES_MAX = 12;
/** @type {Record<string, [string, import("../ui.js").Tone]>} */
const ENDS = {
  held: ["still held", "good"],
  released: ["released", "info"],
  closed: ["session closed", "warning"],
  revoked: ["revoked by force", "bad"],
  expired: ["session expired", "bad"],
};

/** @type {import("../route.js").Page} */
export async function history(reader, { name, at, after }) {
  const atMs = Date.parse(at ?? "");
  const period = atMs >= 0 ? { since: atMs / 1_000, until: (atMs + MINUTE_MS - 1) / 1_000 } : {};
  const params = { ...period, after };
  // A name that has no history of its own can be the start of other names.
  const isExact =
    name &&
    may(`read locks/${name}`) &&
    (await reader.get("/v1/locks/{name}/history", { name, limit: 1 })).grants.length > 0;
  const grantsOf = (/** @type {Api.LockHistory} */ page) => page.grants;
  const {
    rows: grants,
    next,
    last,
  } = await (isExact
    ? reader.list("/v1/locks/{name}/history", { ...params, name }, grantsOf)
    : reader.list("/v1/lock-history", { ...params, prefix: name }, grantsOf));
  return [
    heading("Lock history", `Holders of ${isExact ? name : name ? `${name}…` : "all locks"}, newest first.`, [
      filter("name", "Name of a lock"),
      html`<label>Held at ${filter("at", "Held at", "datetime-local")}</label>`,
    ]),
    last?.more_held &&
      notice("info", "Too many locks are held to include all current holders. Enter a name."),
    timeline(grants, isExact ? "session" : "name"),
    table(grants, (grant) => grant.token, {
      Lock: ({ name, mode }) => [
        html`<a href=${changed({ name })}>${name}</a>`,
        " ",
        mode === "shared" && badge(mode),
      ],
      Holder: (grant) => [html`<span title=${grant.session}>${holderOf(grant)}</span>`, small(grant.note)],
      From: (grant) => time(grant.granted_at_ms),
      Until: (grant) => grant.ended_at_ms && time(grant.ended_at_ms),
      "Held for": (grant) => duration(endOf(grant) - grant.granted_at_ms),
      End: (grant) => badge(...ENDS[grant.end ?? "held"]),
      "Fencing token": (grant) => grant.token,
    }) ??
      empty(
        `This node has no record of ${name || at ? "such a" : "any"} grant${may("read locks") ? "" : " that you may read"}.`,
      ),
    pager(next),
    hint(last && coverage(last.complete), ` Times are in ${ZONE}.`),
  ];
}

/**
 * Draw grants as bars on an axis of time.
 * @param {Api.GrantPeriod[]} grants
 * @param {"name" | "session"} by What a lane stands for.
 */
export function timeline(grants, by) {
  if (!grants.length) return null;
  const lanes = [...Map.groupBy(grants, (grant) => (by === "name" ? grant.name : holderOf(grant)))].slice(
    0,
    LANES_MAX,
  );
  const shown = lanes.flatMap(([, grants]) => grants);
  const start = Math.min(...shown.map((grant) => grant.granted_at_ms));
  const length = Math.max(start + 1, ...shown.map(endOf)) - start;
  const share = (/** @type {number} */ ms) => `${(100 * ms) / length}%`;
  const bar = (/** @type {Api.GrantPeriod} */ grant) => {
    const [end, tone] = ENDS[grant.end ?? "held"];
    const [from, to] = [grant.granted_at_ms, endOf(grant)];
    const title = `${holderOf(grant)}: ${time(from)} to ${time(to)}, ${end}`;
    const style = { left: share(from - start), width: share(to - from) };
    const text = by === "name" ? holderOf(grant) : end;
    return html`<span class=${tone} style=${style} title=${title}>${text}</span>`;
  };
  const rows = lanes
    .sort(([a], [b]) => a.localeCompare(b))
    .map(([label, grants]) => html`<b>${label}</b><div class="lane">${grants.map(bar)}</div>`);
  return html`
    <div class="card timeline" role="img" aria-label="Timeline of the latest grants">
      ${rows}
      <div class="axis">${[0, 0.5, 1].map((part) => small(time(start + part * length)))}</div>
    </div>`;
}

/**
 * Return since when the history is complete.
 * @param {Api.HistoryCoverage[]} complete
 */
function coverage(complete) {
  const parts = complete
    .filter((one, at) => one.since_ms !== complete[at - 1]?.since_ms)
    .map(({ held_for_ms, since_ms }) => {
      const which = held_for_ms ? `those of at least ${duration(held_for_ms)}` : "all grants";
      return `${which} since ${since_ms ? time(since_ms) : "the cluster was created"}`;
    });
  return `This node has ${parts.join(", and ")}.`;
}

/** @param {Api.GrantPeriod} grant */
const holderOf = (grant) => grant.session_name ?? grant.session;

/** @param {Api.GrantPeriod} grant */
const endOf = (grant) => grant.ended_at_ms ?? Date.now();
