import type { AttemptError } from "../api.js";
import { isError, isTemporary, LostError, messageOf } from "../errors.js";
import type { Hold } from "../lease.js";
import { checkOptions } from "../options.js";
import type { Connection } from "../rpc/connection.js";
import { onAbort, Scope, sleep } from "../signals.js";
import { after, backoffMs, toDuration } from "../time.js";

const PAUSE_MS = 500;

/** A worker, a runner or an election. It continues through outages until it is stopped. */
export interface Service extends AsyncDisposable {
  /** Resolved when it has ended, and rejected if the cluster has refused it for good. */
  readonly done: Promise<void>;
  /**
   * Start nothing new, and wait until the handlers in progress have returned. After `graceMs`, their signals are
   * aborted. Do not await this in a handler.
   */
  stop(options?: { graceMs?: number }): Promise<void>;
}

export interface ServiceOptions {
  /** Stops it, as `stop()` does. */
  signal?: AbortSignal;
  /** How long handlers may continue after it was stopped. Default: 25,000; for an election, 0. */
  graceMs?: number;
}

export interface AttemptOptions extends ServiceOptions {
  /** The number of handlers at the same time. Default: 1. */
  concurrency?: number;
  /** The longest pause before the first retry. It doubles with each failure. Default: 1,000. */
  retryMs?: number;
  /** There is no further attempt after this many failures. Default: 25. */
  maxFailures?: number;
}

export type Handler<T> = (held: T) => unknown;

/** How a handler has ended. After `stopped`, its work may be incomplete, even if it has returned normally. */
export type Outcome = { is: "done"; result: unknown } | { is: "stopped" } | { is: "failed"; error: unknown };

/** The life cycle that all services share. */
export class ServiceLoop implements Service {
  readonly done: Promise<void>;
  readonly #stopping = new AbortController();
  readonly #interrupted = new AbortController();
  readonly #graceTimers: (() => void)[] = [];
  readonly #graceMs: number;
  #hasEnded = false;

  constructor(
    readonly connection: Connection,
    readonly subject: string,
    { signal, graceMs = 25_000 }: ServiceOptions,
    run: (loop: ServiceLoop) => Promise<void>,
  ) {
    this.#graceMs = graceMs;
    const unsubscribe = signal && onAbort(signal, () => this.#beginStop(graceMs));
    this.done = run(this).finally(() => {
      this.#hasEnded = true;
      unsubscribe?.();
      for (const cancel of this.#graceTimers) cancel();
    });
    this.done.catch((error: unknown) => connection.report(`${subject} has failed`, error));
  }

  get stopping(): AbortSignal {
    return this.#stopping.signal;
  }

  async stop(options: { graceMs?: number } = {}): Promise<void> {
    checkOptions("stop", options);
    this.#beginStop(options.graceMs ?? this.#graceMs);
    await this.done.catch(() => {});
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** Repeat a step until the service is stopped or `ended` is aborted. Pause after outages and losses. */
  async repeat(step: (signal: AbortSignal) => Promise<void>, ended?: AbortSignal): Promise<void> {
    using scope = new Scope(this.stopping, ended);
    let isReported = false;
    while (!scope.signal.aborted) {
      try {
        await step(scope.signal);
        isReported = false;
      } catch (error) {
        if (scope.signal.aborted) return;
        if (!isTemporary(error) && !(error instanceof LostError)) throw error;
        if (!isReported) this.connection.report(`${this.subject} will try again`, error);
        isReported = true;
        await sleep(PAUSE_MS, scope.signal);
      }
    }
  }

  /** Call a handler, unless its grant is lost or the service is stopping. The hold ends with the call. */
  async call<T>(hold: Hold, handler: Handler<T>, held: T): Promise<Outcome> {
    const unsubscribe = onAbort(this.#interrupted.signal, () => hold.lose(`${this.subject} was stopped`));
    try {
      if (!hold.isHeld() || this.stopping.aborted) return { is: "stopped" };
      const result = await handler(held);
      return hold.isHeld() ? { is: "done", result } : { is: "stopped" };
    } catch (error) {
      return hold.isHeld() ? { is: "failed", error } : { is: "stopped" };
    } finally {
      unsubscribe();
      hold.lose("its handler has returned");
    }
  }

  #beginStop(graceMs: number): void {
    this.#stopping.abort();
    if (graceMs <= 0) this.#interrupted.abort();
    else if (!this.#hasEnded) this.#graceTimers.push(after(graceMs, () => this.#interrupted.abort()));
  }
}

/** The limits for the attempts at jobs and tasks. */
export class Retries {
  readonly concurrency: number;
  readonly maxFailures: number;
  readonly #retryMs: number;

  constructor({ concurrency = 1, retryMs = 1000, maxFailures = 25 }: AttemptOptions) {
    if (!Number.isInteger(concurrency) || concurrency < 1)
      throw new RangeError(`invalid concurrency: ${concurrency}; use 1 or more`);
    if (!(maxFailures >= 1)) throw new RangeError(`invalid maxFailures: ${maxFailures}; use 1 or more`);
    toDuration(retryMs);
    this.concurrency = concurrency;
    this.maxFailures = maxFailures;
    this.#retryMs = retryMs;
  }

  /** Return the `delay` before the next attempt. */
  delay(earlierFailures: number, maxMs: number): string {
    return toDuration(backoffMs(earlierFailures, this.#retryMs, maxMs));
  }
}

/** Describe an error for the cluster, which shows it with the job or the task. */
export function attemptError(error: unknown, worker: string | undefined): AttemptError {
  const type = (isError(error) && String(error.name).replace(/\W/g, "").slice(0, 100)) || "Error";
  return { type, message: messageOf(error).slice(0, 1000).toWellFormed(), worker };
}
