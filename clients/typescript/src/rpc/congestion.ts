import { now } from "../time.js";

const PLACES_MIN = 4;
/** A call that ends sooner without a response is not a sign of an overload. */
const SLOW_MS = 50;

interface Call {
  tube?: string;
  beganAt: number;
}

/**
 * Lets an overload end with its cause.
 *
 * Suppose callers give up after 0.5 s, and try again. In a long queue, each call then starts just before its caller
 * gives up, so none succeeds, and the repeats keep the queue long. So the window shrinks while calls end without a
 * response. And while callers give up, the newest call goes first, because it has time left.
 */
export class Congestion {
  /** The number of places that are out of use. */
  closed = 0;
  readonly #places: number;
  /** Those of the calls that were given up; `undefined` stands for all calls that are not puts. */
  readonly #tubes = new Set<string | undefined>();
  #patienceMs = 0;
  #givenUpAt = 0;

  constructor(places: number) {
    this.#places = places;
  }

  onServed(): void {
    if (this.closed > 0 && --this.closed === 0) this.#tubes.clear();
  }

  /** Close places after a call that was sent. */
  onUnserved({ beganAt }: Call): void {
    if (now() - beganAt < SLOW_MS) return;
    const more = Math.max(PLACES_MIN, Math.floor((this.#places - this.closed) / 8));
    this.closed = Math.min(this.closed + more, this.#places - PLACES_MIN);
  }

  /** Record that the signal of a call was aborted. */
  onGivenUp({ tube, beganAt }: Call): void {
    if (this.closed === 0 || now() - beganAt < SLOW_MS) return;
    this.#tubes.add(tube);
    this.#givenUpAt = now();
    this.#patienceMs = this.#givenUpAt - beganAt;
  }

  /**
   * Return whether the newest call goes before the oldest one. A call that has waited twice as long as the others has
   * a patient caller, and must not starve.
   */
  letsOvertake(newest: Call, oldest: Call): boolean {
    if (this.closed < this.#places / 2 || !this.#tubes.has(newest.tube)) return false;
    const [ageMs, halfMs] = [now() - oldest.beganAt, this.#patienceMs / 2];
    return now() - this.#givenUpAt < halfMs && halfMs < ageMs && ageMs < 2 * this.#patienceMs;
  }
}
