// How all pages show a session: by its name instead of its id, and with buttons to revoke it or its grants.
//
// Responses contain only the ids of sessions. `nameOf` collects these while a page is built, and `loadNames`
// reads their names before the page is rendered.

import { h } from "preact";
import { button } from "./actions.js";
import { NONE, count, duration } from "./format.js";
import { may } from "./rights.js";
import { href } from "./route.js";
import { code, html, link, more, small } from "./ui.js";

const IDS_PER_REQUEST = 100;
const KNOWN_MAX = 10_000;
/** The kind in a right, for each collection that has grants. */
const RIGHTS = {
  locks: "locks",
  semaphores: "semaphores",
  resources: "tickets",
  pools: "tasks",
};

/**
 * The names of sessions by id. They never change, so each is read once.
 * @type {Map<string, string | null>}
 */
const names = new Map();
/**
 * Sessions on the page that is being loaded.
 * @type {Set<string>}
 */
const wanted = new Set();

/**
 * Return the name of a session, or else its id. `loadNames` runs before it is rendered.
 * @param {string} id
 */
export function nameOf(id, format = (/** @type {string} */ name) => name) {
  wanted.add(id);
  return h(Name, { id, format });
}

/** @param {{id: string, format: (name: string) => string}} props */
const Name = ({ id, format }) => format(names.get(id) ?? id);

/**
 * Return a link to a session, or only its id for a user who may not open it.
 * @param {string | null} id
 */
export const sessionLink = (id) =>
  !id ? NONE : may("read sessions") ? link(nameOf(id), "session", { id }) : code(id);

/**
 * Read the names that the page needs.
 * @param {import("./api.js").Reader} reader
 */
export async function loadNames(reader) {
  if (names.size > KNOWN_MAX || !may("read sessions")) names.clear();
  const missing = [...wanted].filter((id) => !names.has(id));
  wanted.clear();
  while (missing.length && may("read sessions")) {
    const ids = missing.splice(0, IDS_PER_REQUEST).join();
    const { sessions } = await reader.get("/v1/sessions", { ids, entries: 1, limit: IDS_PER_REQUEST });
    for (const { session, name } of sessions) names.set(session, name);
  }
}

/**
 * Return which part of an object a session holds, if not all of it.
 * @param {Api.SessionHold} hold
 */
export function partOf({ kind, part, units }) {
  if (units) return count(units, "unit");
  if (kind === "task") return part ? `running ${part.replace(/#\d+$/, "")}` : "as a worker";
  return kind === "tube" && part ? `job #${part}` : part;
}

/**
 * Return the button that revokes a grant, followed by a note if the grant is already revoked.
 * @param {keyof typeof RIGHTS} collection
 * @param {string} name
 * @param {{session: string | null, token: number | null, revoked_ends_in_ms?: number | null}} holder
 * @param {string} part The part of the object that is granted.
 */
export function revokeGrant(
  collection,
  name,
  { session, token, revoked_ends_in_ms: endsInMs },
  part = "this grant",
) {
  if (!session || !token) return null;
  const action = revokeButton({
    label: "Revoke",
    question: `Revoke ${part} of “${name}”?`,
    needs: [`admin ${RIGHTS[collection]}/${name}`],
    effect: async () => html`
      <p><strong>${names.get(session)}</strong> ${code(session)}, token ${token}</p>
      <p>The holder is asked to stop. The grant ends when the holder releases it, or else when its session
        expires, with everything that it holds.</p>`,
    // With the token, the request cannot hit the next holder.
    post: (send, body) => send(`POST /v1/${collection}/{name}/revoke`, { name }, { ...body, token }),
  });
  return [action, small(endsInMs != null && `Revoked. ${waitingText(endsInMs)}`)];
}

/**
 * Return the button that revokes a session.
 * @param {string} session
 */
export const revokeSession = (session) =>
  revokeButton({
    label: "Revoke session",
    question: "Revoke this session?",
    needs: ["admin sessions"],
    async effect(reader) {
      const { name, holds, more_holds } = await reader.get("/v1/sessions/{session}", { session, entries: 8 });
      return html`
        <p><strong>${name}</strong> ${code(session)}</p>
        <p>Its client is asked to stop. The session ends when the client closes it, or else when it expires.
          ${holds.length ? " Then these go to their next waiters:" : " It holds nothing."}</p>
        <ul>
          ${holds.map((hold) => html`<li>${hold.kind} <strong>${hold.name}</strong> ${partOf(hold)}</li>`)}
          ${more_holds && html`<li>${more(more_holds, href("session", { id: session, all: true }))}</li>`}
        </ul>`;
    },
    post: (send, body) => send("POST /v1/sessions/{session}/revoke", { session }, body),
  });

/** @param {number | undefined} ms Until the session expires. */
export const waitingText = (ms) =>
  `Waiting for the client to stop, at most ${duration(ms)}. If it is dead, revoke again with Force.`;

/**
 * @param {Omit<import("./actions.js").Action, "run"> & {
 *   post: (send: import("./actions.js").Send, body: object) => Promise<Api.RevokeStatus>
 * }} action
 */
const revokeButton = ({ post, ...action }) =>
  button({
    ...action,
    isDangerous: true,
    fields: html`
      <input name="reason" aria-label="Reason" placeholder="Reason (optional); the client sees it" />
      <label class="notice bad">
        <input type="checkbox" name="force" />
        <span><strong>Force:</strong> do not wait. If the client still runs, it works at the same time as the
          next holder.</span>
      </label>`,
    async run(send, fields) {
      const body = { reason: fields.get("reason") || undefined, force: fields.has("force") };
      const { ended, ends_within_ms } = await post(send, body);
      return ended ? "It has ended." : `Revoked. ${waitingText(ends_within_ms)}`;
    },
  });
