// Decide when the page reads again.
//
// An event only signals a change, and the stream is closed at the first one. The cost of a tab therefore
// does not depend on the number of events. A hidden tab sends nothing.

import { Reader, pathOf, request } from "./api.js";

const PAUSE_MS = 1_000;
const PAUSE_MAX_MS = 10_000;
/** The pause after a slow update, as a multiple of its duration. */
const PAUSE_FACTOR = 5;
/** Some changes have no event, such as a new waiter or a failed node. */
const WATCH_MS = 2_000;

/**
 * Update now and after every change, until the signal aborts.
 * @param {(reader: Reader) => Promise<void>} update
 * @param {string | undefined} path The objects to watch.
 * @param {AbortSignal} signal
 */
export async function keepCurrent(update, path, signal) {
  while (!signal.aborted) {
    const reader = new Reader(signal);
    const start = performance.now();
    await update(reader);
    const slowMs = Math.min(PAUSE_FACTOR * (performance.now() - start), PAUSE_MAX_MS);
    await sleep(Math.max(PAUSE_MS, slowMs));
    if (signal.aborted) return;
    const done = new AbortController();
    const timeout = sleep(WATCH_MS);
    const until = AbortSignal.any([signal, done.signal]);
    const canWatch = path && Number.isFinite(reader.index) && !document.hidden;
    // If the stream fails, the timeout remains, and the next update reports the problem.
    await Promise.any(canWatch ? [timeout, nextEvent(path, reader.index, until)] : [timeout]);
    done.abort();
    while (document.hidden) {
      await new Promise((wake) =>
        document.addEventListener("visibilitychange", wake, { once: true, signal }),
      );
    }
  }
}

/**
 * Wait for an event after a log position. EventSource cannot be used, because it sends no access token.
 * @param {string} path
 * @param {number} after
 * @param {AbortSignal} signal
 */
async function nextEvent(path, after, signal) {
  const { body } = await request(pathOf("/v1/watch", { path, after, consistency: "stale" }), { signal });
  const stream = body?.pipeThrough(new TextDecoderStream()).getReader();
  for (let text = ""; !/^event: (?!open\n).*\n/m.test(text);) {
    const chunk = await stream?.read();
    if (!chunk || chunk.done) return;
    text += chunk.value;
  }
}

/** @param {number} ms */
function sleep(ms) {
  return new Promise((wake) => setTimeout(wake, ms));
}
