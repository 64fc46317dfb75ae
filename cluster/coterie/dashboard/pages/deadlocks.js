// Deadlocks as graphs: sessions and objects in a ring, with the same steps as text.

import { sessionLink, nameOf, revokeSession } from "../sessions.js";
import { shorten } from "../format.js";
import { hint, html, more, shownMax } from "../ui.js";

const SHOWN_MAX = 3;
const BOX = { width: 132, height: 30, characters: 18 };
const COLUMN = 216;
const ROW = 76;

/** @param {Api.Deadlocks} found */
export const deadlocks = ({ deadlocks, complete }) => [
  deadlocks.slice(0, shownMax(SHOWN_MAX)).map(deadlock),
  deadlocks.length > shownMax(SHOWN_MAX) && hint(more(deadlocks.length - shownMax(SHOWN_MAX))),
  !complete && hint("Not all sessions were checked for deadlocks. The page of a session checks that one."),
];

/** @param {Api.Deadlock} found */
export function deadlock({ likely, circle, sessions }) {
  const steps = circle.map(
    ({ session, want, blocked_by }) => html`
    <li key=${session}>
      <span>${sessionLink(session)} waits for <b>${objectOf(want)}</b>, blocked by ${sessionLink(blocked_by)}</span>
      ${revokeSession(session)}
    </li>`,
  );
  const advice = likely ? "One must release, stop waiting, or end." : "Others may still release the objects.";
  return html`
    <section class="card deadlock" key=${sessions.join()}>
      <div>
        <h2>${likely ? "Deadlock" : "Possible deadlock"}</h2>
        ${hint("These sessions wait for each other. ", advice)}
        <ul>${steps}</ul>
      </div>
      ${graph(circle)}
    </section>`;
}

/**
 * Draw a ring in two columns: down on the right, and up on the left.
 * @param {Api.DeadlockStep[]} circle
 */
function graph(circle) {
  const fit = (/** @type {string} */ text) => shorten(text, BOX.characters);
  const labels = circle.flatMap((step) => [nameOf(step.session, fit), fit(objectOf(step.want))]);
  const centers = labels.map((_, at) =>
    at > 0 && at <= circle.length
      ? { x: COLUMN, y: (at - 1) * ROW }
      : { x: 0, y: ((labels.length - at) % labels.length) * ROW },
  );
  const nodes = centers.map(({ x, y }, at) => {
    const isSession = at % 2 === 0;
    const next = centers[(at + 1) % centers.length];
    const [dx, dy] = [next.x - x, next.y - y];
    const start = (dx ? BOX.width : BOX.height) / 2 + 3;
    return html`
      <g transform="translate(${x} ${y})">
        <rect class=${isSession ? "session" : ""} x=${-BOX.width / 2} y=${-BOX.height / 2}
          width=${BOX.width} height=${BOX.height} rx=${isSession ? 15 : 4} />
        <text>${labels[at]}</text>
        <path transform="rotate(${(Math.atan2(dy, dx) * 180) / Math.PI})"
          d="M${start} 0H${Math.hypot(dx, dy) - start}m-6 -4l6 4l-6 4" />
        <text class="edge" x=${dx ? dx / 2 : 35} y=${dx ? -12 : dy / 2}>
          ${isSession ? "waits for" : "blocked by"}
        </text>
      </g>`;
  });
  const size = [COLUMN + BOX.width + 12, (circle.length - 1) * ROW + BOX.height + 12];
  const box = [-BOX.width / 2 - 6, -BOX.height / 2 - 6, ...size].join(" ");
  return html`<svg role="img" aria-label="Graph of the deadlock" viewBox=${box}>${nodes}</svg>`;
}

/**
 * Return the name in a path such as `/locks/orders`.
 * @param {string} path
 */
const objectOf = (path) => path.replace(/^\/\w+\//, "");
