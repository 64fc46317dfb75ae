/** `setTimeout` fires immediately for longer delays. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** Smaller differences between the two clocks are rounding errors and corrections. */
const SLEEP_MIN_MS = 100;
/** Timers do not count the time in which the machine sleeps, so a lease reads the clock this often. */
export const CLOCK_CHECK_MS = 250;
const UNITS_MS = { us: 1e-3, µs: 1e-3, ms: 1, s: 1e3, m: 6e4, h: 36e5, d: 864e5, w: 6048e5 };

let wallOffsetMs = Date.now() - performance.now();
let sleptMs = 0;

/**
 * Return a monotonic time in milliseconds that includes the time in which the machine slept.
 *
 * `performance.now()` can stop during sleep, so forward jumps of the wall clock are added. If the wall clock
 * was only set, leases end too early, which is safe.
 */
export function now(): number {
  const monotonicMs = performance.now();
  const jumpMs = Date.now() - monotonicMs - wallOffsetMs;
  wallOffsetMs += jumpMs;
  if (jumpMs > SLEEP_MIN_MS) sleptMs += jumpMs;
  return monotonicMs + sleptMs;
}

/** Call a function after a delay of any length, also `Infinity`. Return a function that cancels the call. */
export function after(ms: number, callback: () => void): () => void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const start = (leftMs: number) => {
    const next = leftMs > TIMER_MAX_MS ? () => start(leftMs - TIMER_MAX_MS) : callback;
    timer = setTimeout(next, Math.max(0, Math.min(leftMs, TIMER_MAX_MS)));
  };
  start(ms);
  return () => clearTimeout(timer);
}

/** Return a random pause that doubles with each failure, from `firstMs` up to `maxMs`. */
export function backoffMs(failures: number, firstMs: number, maxMs: number): number {
  const limitMs = Math.min(firstMs * 2 ** Math.min(failures, 30), Math.max(firstMs, maxMs));
  return (limitMs * (1 + Math.random())) / 2;
}

/** Convert milliseconds to a duration of the API. */
export function toDuration(ms: number): string {
  if (!Number.isFinite(ms)) throw new RangeError(`invalid duration: ${ms}; expected milliseconds`);
  return `${Math.max(0, Math.ceil(ms))}ms`;
}

/** Convert a duration of the API, such as `1m30s` or `PT90S`, to milliseconds. The cluster checks its syntax. */
export function fromDuration(duration: string): number {
  const parts = duration.toLowerCase().matchAll(/(\d+(?:\.\d+)?)(us|µs|ms|[smhdw])?/g);
  let ms = 0;
  for (const [, count, unit = "s"] of parts) ms += Number(count) * UNITS_MS[unit as keyof typeof UNITS_MS];
  return ms;
}
