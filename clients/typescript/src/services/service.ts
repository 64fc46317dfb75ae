import { isTemporary, LostError } from "../errors.js";
import type { Hold } from "../lease.js";
import { checkOptions } from "../options.js";
import { CLEAN_UP_MS, type Connection } from "../rpc/connection.js";
import { onAbort, Scope, sleep } from "../signals.js";
import { after } from "../time.js";

const PAUSE_MS = 500;

/** A worker, a runner or an election. It continues through outages until it is stopped. */
export interface Service extends AsyncDisposable {
  /**
   * Resolved when it was stopped, and rejected if it has failed for good. Unless the program handles this rejection,
   * Node.js ends the process.
   */
  readonly done: Promise<void>;
  /**
   * Start nothing new, and wait until the handlers in progress have returned. After `graceMs`, abort their signals, and
   * wait only 3 s more. A handler keeps its work until it returns, or the client is closed. Do not await this in a handler.
   */
  stop(options?: { graceMs?: number }): Promise<void>;
}

export interface ServiceOptions {
  /** Stops it, as `stop()` does. */
  signal?: AbortSignal;
  /** How long handlers may continue after it was stopped. Default: 25,000; for an election, 0. */
  graceMs?: number;
}

export type Handler<T> = (held: T) => unknown;

/** What a handler has returned or thrown, and whether it still held its grant then. */
export type Ending = ({ result: unknown } | { error: unknown }) & { isHeld: boolean };

/** The life cycle that all services share. */
export class ServiceLoop implements Service {
  readonly done: Promise<void>;
  /** Resolved with `done`. It is never rejected, so waiting for it does not hide a failure from the program. */
  readonly ended: Promise<void>;
  readonly #stopping = new AbortController();
  readonly #interrupted = new AbortController();
  readonly #graceTimers: (() => void)[] = [];
  readonly #graceMs: number;
  #failure?: { error: unknown };
  #hasEnded = false;

  constructor(
    readonly connection: Connection,
    readonly subject: string,
    { signal, graceMs = 25_000 }: ServiceOptions,
    run: (loop: ServiceLoop) => Promise<void>,
  ) {
    this.#graceMs = graceMs;
    const unsubscribe = signal && onAbort(signal, () => this.#beginStop(graceMs));
    const overdue = new Promise<void>((resolve) => {
      const giveUp = () => {
        connection.report(`${subject} has ended`, new Error("its work is still in progress"));
        resolve();
      };
      onAbort(this.#interrupted.signal, () => this.#graceTimers.push(after(CLEAN_UP_MS, giveUp)));
    });
    const running = run(this).catch((error: unknown) => this.fail(error));
    this.ended = Promise.race([running, overdue]).then(() => {
      this.#hasEnded = true;
      unsubscribe?.();
      for (const cancel of this.#graceTimers) cancel();
    });
    this.done = this.ended.then(() => {
      if (this.#failure) throw this.#failure.error;
    });
  }

  get stopping(): AbortSignal {
    return this.#stopping.signal;
  }

  async stop(options: { graceMs?: number } = {}): Promise<void> {
    checkOptions("stop", options);
    this.#beginStop(options.graceMs ?? this.#graceMs);
    await this.ended;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** End the service for good, and reject `done`. */
  fail(error: unknown): void {
    if (!this.#failure) this.connection.report(`${this.subject} has failed`, error);
    this.#failure ??= { error };
    this.#beginStop(0);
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
        if (!isTemporary(error) && !(error instanceof LostError)) return this.fail(error);
        if (!isReported) this.connection.report(`${this.subject} will try again`, error);
        isReported = true;
        await sleep(PAUSE_MS, scope.signal);
      }
    }
  }

  /** Call a handler, unless its grant is lost or the service is stopping. The hold ends with the call. */
  async call<T>(hold: Hold, handler: Handler<T>, held: T): Promise<Ending | undefined> {
    const unsubscribe = onAbort(this.#interrupted.signal, () => hold.lose(`${this.subject} was stopped`));
    try {
      if (!hold.isHeld() || this.stopping.aborted) return undefined;
      return { result: await handler(held), isHeld: hold.isHeld() };
    } catch (error) {
      return { error, isHeld: hold.isHeld() };
    } finally {
      unsubscribe();
      hold.lose("its handler has returned");
    }
  }

  #beginStop(graceMs: number): void {
    if (this.#hasEnded) return;
    this.#stopping.abort();
    if (graceMs <= 0) this.#interrupted.abort();
    else this.#graceTimers.push(after(graceMs, () => this.#interrupted.abort()));
  }
}
