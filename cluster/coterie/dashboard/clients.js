// Sessions wherever they appear: by their names instead of their ids, with the button that ends them.

import { h } from "preact";
import { button } from "./actions.js";
import { Reader } from "./api.js";
import { NONE, count, number } from "./format.js";
import { may } from "./rights.js";
import { code, html, link } from "./ui.js";

const IDS_PER_REQUEST = 100;
const KNOWN_MAX = 10_000;

/**
 * The name of a session never changes.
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
 * Return a link to a session.
 * @param {string | null} id
 */
export const client = (id) => (id ? link(nameOf(id), "session", { id }) : NONE);

/**
 * Read the names that the page needs.
 * @param {Reader} reader
 */
export async function loadNames(reader) {
  if (names.size > KNOWN_MAX) names.clear();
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
 * Return the button that ends a session.
 * @param {string} session
 */
export const endSession = (session, label = "End session") =>
  button({
    label,
    question: "End this session?",
    needs: ["admin sessions"],
    isDangerous: true,
    async effect() {
      const reader = new Reader(new AbortController().signal);
      const { name, holds, more_holds } = await reader.get("/v1/sessions/{session}", { session, entries: 8 });
      const loss = holds.length ? "these go to their next waiters:" : "holds nothing.";
      return html`
        <p><strong>${name}</strong> ${code(session)}</p>
        <p>It leaves all queues, and ${loss}</p>
        <ul>
          ${holds.map((hold) => html`<li>${hold.kind} <strong>${hold.name}</strong> ${partOf(hold)}</li>`)}
          ${more_holds && html`<li>and ${number(more_holds)} more</li>`}
        </ul>
        <p>This does not stop the client. If it still runs, it can work until it notices the loss.</p>`;
    },
    async run(send) {
      await send("DELETE /v1/sessions/{session}", { session });
      return "The session has ended.";
    },
  });
