import type { AttemptError } from "../api.js";
import { isError, messageOf } from "../errors.js";
import type { Hold } from "../lease.js";
import { onAbort, Wakeup } from "../signals.js";
import { after, toDuration } from "../time.js";
import type { Handler, ServiceLoop, ServiceOptions } from "./service.js";

/** How long a handler may continue after its time limit. */
const ABANDON_AFTER_MS = 5000;

export interface AttemptOptions extends ServiceOptions {
  /** The number of handlers at the same time. Default: 1. */
  concurrency?: number;
  /**
   * The time limit of an attempt. Its signal is then aborted, and it has failed, unless the handler of a job or of a
   * scheduled run returns within 5 s. A handler that hangs keeps its slot. If all slots hang, `done` is rejected.
   * Default: none.
   */
  maxRunMs?: number;
}

/** Throw this in a handler to give its job or task up now. */
export class PermanentError extends Error {
  override name = "PermanentError";
}

/** Throw this in a handler to get another attempt after a delay. This does not count as a failure. */
export class PostponeError extends Error {
  override name = "PostponeError";

  constructor(readonly delayMs: number) {
    super(`postponed by ${toDuration(delayMs)}`);
  }
}

export type Outcome =
  { is: "done"; result: unknown } | { is: "failed"; error: unknown } | { is: "postponed"; delay?: string };

/** Calls the handler of a worker or a runner. */
export class Attempts {
  /** Woken when a slot may be free. */
  readonly ended = new Wakeup();
  readonly #concurrency: number;
  readonly #maxRunMs: number;
  /** The attempts that are over, but whose handlers still take slots. */
  readonly #abandoned = new Set<Hold>();

  constructor({ concurrency = 1, maxRunMs = Infinity }: AttemptOptions) {
    if (!Number.isInteger(concurrency) || concurrency < 1)
      throw new RangeError(`invalid concurrency: ${concurrency}; use 1 or more`);
    if (!(maxRunMs > 0)) throw new RangeError(`invalid maxRunMs: ${maxRunMs}; use 1 or more`);
    this.#concurrency = concurrency;
    this.#maxRunMs = maxRunMs;
  }

  /** Return the number of free slots, if this many attempts are in progress. */
  free(running: number): number {
    return Math.max(0, this.#concurrency - running - this.#abandoned.size);
  }

  /** Run an attempt. If the handler returns after its signal was aborted, it is done unless it `mayBeEndless`. */
  async run<T>(
    loop: ServiceLoop,
    hold: Hold,
    handler: Handler<T>,
    held: T,
    { mayBeEndless = false } = {},
  ): Promise<Outcome> {
    // It would block one slot after the other.
    if ([...this.#abandoned].some(({ subject }) => subject === hold.subject))
      return { is: "failed", error: new Error("an earlier attempt has not returned") };
    const why = `not finished after ${this.#maxRunMs} ms`;
    let isLate = false;
    let cancelTimer = () => {};
    const overdue = new Promise<"overdue">((resolve) => {
      cancelTimer = after(this.#maxRunMs, () => {
        cancelTimer = after(ABANDON_AFTER_MS, () => resolve("overdue"));
        isLate = hold.isHeld();
        hold.lose(why);
      });
    });
    const call = loop.call(hold, handler, held);
    // The timer of a handler that hangs must not keep the process alive.
    const unsubscribe = onAbort(loop.connection.closed, () => cancelTimer());
    const ending = await Promise.race([call, overdue]);
    unsubscribe();
    cancelTimer();
    if (ending === "overdue") {
      this.#abandon(loop, hold, call);
      return { is: "failed", error: new Error(why) };
    }
    if (!ending) return { is: "postponed" };
    if ("result" in ending && (ending.isHeld || !mayBeEndless)) return { is: "done", result: ending.result };
    const error = "error" in ending ? ending.error : undefined;
    if (error instanceof PostponeError) return { is: "postponed", delay: toDuration(error.delayMs) };
    if (isLate) return { is: "failed", error: new Error(why, { cause: error }) };
    return ending.isHeld ? { is: "failed", error } : { is: "postponed" };
  }

  #abandon(loop: ServiceLoop, hold: Hold, call: Promise<unknown>): void {
    this.#abandoned.add(hold);
    if (this.free(0) === 0) {
      const subjects = [...this.#abandoned].map(({ subject }) => subject).join(", ");
      loop.fail(new Error(`all handlers hang after maxRunMs: ${subjects}; restart the process`));
    }
    void call.then(() => {
      this.#abandoned.delete(hold);
      this.ended.wake();
    });
  }
}

/** Describe an error for the cluster, which shows it with the job or the task. */
export function attemptError(error: unknown, worker: string | undefined): AttemptError {
  const type = (isError(error) && String(error.name).replace(/\W/g, "").slice(0, 100)) || "Error";
  return { type, message: messageOf(error).slice(0, 1000).toWellFormed(), worker };
}
