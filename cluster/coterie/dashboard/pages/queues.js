// Waiting rooms and FIFO queues.

import { PAGE_SIZE } from "../api.js";
import { count, duration, number } from "../format.js";
import {
  amount,
  badge,
  code,
  empty,
  filter,
  heading,
  link,
  nothing,
  pageTabs,
  pager,
  small,
  table,
} from "../ui.js";

/** @import { Page } from "../route.js" */

const TABS = { rooms: "Waiting rooms", fifos: "FIFO queues" };

/** @type {Page} */
export async function rooms(reader, { prefix, after }) {
  const { rows, next } = await reader.list("/v1/rooms", { prefix, after }, (page) => page.rooms);
  return [
    heading("Waiting rooms", "Visitors are admitted in groups.", filter("prefix", "Name starts with")),
    pageTabs(TABS),
    table(rows, (row) => row.room, {
      Room: (row) => row.room,
      Waiting: (row) => amount(row.waiting, "warning"),
      Active: (row) => amount(row.active),
      Joined: (row) => amount(row.joined),
      "Admission rate": ({ window_size: size, window_interval_ms: ms }) => [
        rate(size, ms),
        small(`${number(size)} every ${duration(ms)}`),
      ],
      "Next admission in": (row) => duration(row.next_slide_in_ms),
      "Wait of the last visitor": ({ waiting, window_size, window_interval_ms, next_slide_in_ms }) =>
        waiting
          ? duration((next_slide_in_ms ?? 0) + Math.floor((waiting - 1) / window_size) * window_interval_ms)
          : null,
    }) ?? nothing("waiting rooms", "coterie rooms set sale --window-size 100 --window-interval 30s"),
    pager(next),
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
    pageTabs(TABS),
    table(rows, (row) => row.fifo, {
      Queue: (row) => link(row.fifo, "fifo", { name: row.fifo }),
      Length: (row) => amount(row.length, "warning"),
      "Mean turn": ({ hold_times: { mean_ms, p90_ms } }) => [
        duration(mean_ms),
        small(p90_ms && `90% within ${duration(p90_ms)}`),
      ],
      "Admission rate": ({ hold_times: { mean_ms } }) => (mean_ms ? rate(1, mean_ms) : null),
      "Wait of a new ticket": ({ length, hold_times: { mean_ms } }) => duration(mean_ms && length * mean_ms),
    }) ?? nothing("FIFO queues", "coterie fifos --help"),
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
      Ticket: (row) => [`${row.position}. `, code(row.ticket)],
      State: ({ state }) => badge(state, state === "accepted" ? "good" : "plain"),
      Age: (row) => duration(row.age_ms),
      "Turn expected in": (row) => (row.ahead ? duration(row.eta_ms) : null),
      "Times out in": (row) => duration(row.ends_in_ms),
    }) ?? empty("This queue has no tickets."),
    pager(next),
  ];
}

/**
 * @param {number} admitted
 * @param {number} ms
 */
const rate = (admitted, ms) => `${number(Number(((60_000 * admitted) / ms).toPrecision(3)))} per minute`;
