// Waiting rooms and FIFO queues.

import { button, field } from "../actions.js";
import { PAGE_SIZE, Problem } from "../api.js";
import { count, duration, exact, number, time } from "../format.js";
import { trendsOf } from "../trends.js";
import {
  amount,
  badge,
  code,
  empty,
  facts,
  filter,
  heading,
  link,
  nothing,
  pager,
  small,
  table,
} from "../ui.js";

/** @import { Page } from "../route.js" */

/** @type {Page} */
export async function rooms(reader, { prefix, after }) {
  const { rows, next } = await reader.list("/v1/rooms", { prefix, after }, (page) => page.rooms);
  return [
    heading("Waiting rooms", "Visitors are admitted in groups.", filter("prefix", "Name starts with")),
    table(rows, (row) => row.room, {
      Room: (row) => link(row.room, "room", { name: row.room }),
      State: ({ paused, opens_at_ms, gate }) => [
        paused
          ? badge("paused", "warning")
          : opens_at_ms
            ? badge("not open", "plain")
            : badge("open", "good"),
        small(opens_at_ms ? `opens ${time(opens_at_ms)}` : gate ? "with a gate" : null),
      ],
      Waiting: (row) => amount(row.waiting, "warning"),
      Active: (row) => amount(row.active),
      Joined: (row) => amount(row.joined),
      "Admission rate": admissionRate,
      "Next admission in": (row) => duration(row.next_slide_in_ms),
      "Wait of the last visitor": ({ waiting, window_size, window_interval_ms, next_slide_in_ms }) =>
        waiting && next_slide_in_ms !== null
          ? duration(next_slide_in_ms + Math.floor((waiting - 1) / window_size) * window_interval_ms)
          : null,
      Actions: (row) => [changeRate(row), pause(row)],
    }) ?? nothing("waiting rooms", "coterie rooms set sale --rate 300/1m", "rooms"),
    pager(next),
  ];
}

/** @type {Page} */
export async function room(reader, { name = "" }) {
  const view = await reader.get("/v1/rooms/{room}", { room: name });
  return [
    heading(name, `Waiting room${view.paused ? ", paused" : view.opens_at_ms ? ", not open" : ""}.`, [
      changeRate(view),
      pause(view),
    ]),
    facts({
      Waiting: number(view.waiting),
      Active: number(view.active),
      Joined: number(view.joined),
      "Admission rate": admissionRate(view),
      "Next admission in": duration(view.next_slide_in_ms),
      ...(view.stay_ms && { Stay: exact(view.stay_ms), "Longest stay": exact(view.stay_max_ms) }),
    }),
    await trendsOf(reader, "room", name),
  ];
}

/** @type {Page} */
export async function fifos(reader, { prefix, after }) {
  const { rows, next } = await reader.list("/v1/fifos", { prefix, after }, (page) => page.fifos);
  return [
    heading(
      "FIFO queues",
      "One client at a time. Rate and wait are estimated from recent turns.",
      filter("prefix", "Name starts with"),
    ),
    table(rows, (row) => row.fifo, {
      Queue: (row) => link(row.fifo, "fifo", { name: row.fifo }),
      Length: (row) => amount(row.length, "warning"),
      "Mean turn": ({ hold_times: { mean_ms, p90_ms } }) => [
        duration(mean_ms),
        small(p90_ms && `90% within ${duration(p90_ms)}`),
      ],
      "Admission rate": ({ hold_times: { mean_ms } }) => (mean_ms ? rate(mean_ms) : null),
      "Wait of a new ticket": ({ length, hold_times: { mean_ms } }) => duration(mean_ms && length * mean_ms),
    }) ?? nothing("FIFO queues", "coterie fifos --help", "fifos"),
    pager(next),
  ];
}

/** @type {Page} */
export async function fifo(reader, { name = "", after }) {
  const {
    length,
    tickets = [],
    next,
  } = await reader.get("/v1/fifos/{fifo}", { fifo: name, after, limit: PAGE_SIZE });
  return [
    heading(name, `FIFO queue with ${count(length, "ticket")}.`),
    table(tickets, (row) => row.ticket, {
      Ticket: (row) => [`${row.position}. `, code(row.ticket), small(row.note)],
      State: ({ state }) => badge(state, state === "accepted" ? "good" : "plain"),
      Age: (row) => duration(row.age_ms),
      "Turn expected in": (row) => (row.ahead ? duration(row.eta_ms) : null),
      "Times out in": (row) => duration(row.ends_in_ms),
    }) ?? empty("This queue has no tickets."),
    pager(next),
  ];
}

/** @param {Api.RoomView} view */
const admissionRate = ({ rate: { limit, per_ms }, window_size: size, window_interval_ms: ms }) => [
  `${number(limit)} every ${exact(per_ms)}`,
  small(size !== limit && `in groups of ${number(size)} every ${exact(ms)}`),
];

/** @param {Api.RoomView} view */
const changeRate = ({ room, rate: before }) =>
  button({
    label: "Change rate",
    question: `Change the admission rate of “${room}”?`,
    effect: `It admits ${number(before.limit)} in ${exact(before.per_ms)}. Admitted visitors stay admitted.`,
    fields: [
      field("Visitors", "limit", { type: "number", min: 1, placeholder: "unchanged" }),
      field("In this time, such as 1m", "per", { placeholder: "unchanged" }),
    ],
    needs: [`admin rooms/${room}`],
    async run(send, fields) {
      const [limit, per] = [fields.get("limit"), fields.get("per")];
      if (!limit && !per)
        throw new Problem(400, "nothing was changed; enter the visitors, the time, or both");
      // If the room was deleted in the meantime, PUT would create it again.
      await send("GET /v1/rooms/{room}", { room });
      const changes = { rate: { ...(limit && { limit: Number(limit) }), ...(per && { per }) } };
      const set = await send("PUT /v1/rooms/{room}", { room }, changes);
      return `“${room}” admits ${number(set.rate.limit)} in ${exact(set.rate.per_ms)}.`;
    },
  });

/** @param {Api.RoomView} view */
function pause({ room, paused }) {
  const label = paused ? "Resume" : "Pause";
  return button({
    label,
    question: `${label} “${room}”?`,
    effect: paused
      ? "Visitors are admitted again, unless the room has not opened yet."
      : "No further visitor is admitted until you resume it. Visitors can join, and keep their places.",
    needs: [`admin rooms/${room}`],
    async run(send) {
      await send("PUT /v1/rooms/{room}", { room }, { paused: !paused });
      return `“${room}” was ${label.toLowerCase()}d.`;
    },
  });
}

/** @param {number} turnMs */
const rate = (turnMs) => `${number(Number((60_000 / turnMs).toPrecision(3)))} per minute`;
