/**
 * Gives the event loop a turn between handlers that block it.
 *
 * Twenty handlers that start in one turn would otherwise be one long block, in which no outcome is sent, no signal is
 * handled, and no leadership is renewed. All clients of a process share its event loop, so they also share this state.
 */

import type { Platform } from "./platform/types.js";
import { settled } from "./signals.js";
import { now } from "./time.js";

/** A timer that is this late shows that the event loop was blocked. */
const BLOCKED_MS = 50;
/** In an outage, a renewal has no response. */
const RENEWALS_WAIT_MS = 1000;

/** The fake timers of a program's test may never fire, and its later workers would then wait forever. */
const realTimeout = setTimeout;
const nextTimers = () => new Promise((resolve) => realTimeout(resolve, 0));

/** The renewals in progress. */
export const renewals = new Set<Promise<unknown>>();
let turn: { beganAt: number; ended: Promise<void> } | undefined;
let lastStart: Promise<void> = Promise.resolve();

/** Wait until a handler may start. The previous one may block only in a microtask, so these have to run first. */
export function ownTurn(platform: Platform): Promise<void> {
  const own = lastStart.then(waitWhileBlocked);
  lastStart = own.then(() => new Promise((resolve) => platform.afterMicrotasks(resolve)));
  return own;
}

function waitWhileBlocked(): Promise<void> | undefined {
  return blockedTurn()?.then(waitWhileBlocked);
}

/** If the event loop was blocked since an earlier handler has started, return what the next one has to wait for. */
function blockedTurn(): Promise<void> | undefined {
  turn ??= { beganAt: now(), ended: endTurn(now()) };
  return now() - turn.beganAt > BLOCKED_MS ? turn.ended : undefined;
}

async function endTurn(beganAt: number): Promise<void> {
  await nextTimers();
  if (now() - beganAt > BLOCKED_MS) {
    // The timers of the leases were due later than ours.
    await nextTimers();
    await settled(Promise.all(renewals), RENEWALS_WAIT_MS);
  }
  turn = undefined;
}
