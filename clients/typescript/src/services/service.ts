import { ClosedError, isError, isTemporary, LostError, PostponeError } from "../errors.js";
import type { Hold } from "../lease.js";
import { checkOptions } from "../options.js";
import { CLEAN_UP_MS, type Connection } from "../rpc/connection.js";
import { onAbort, Scope, settled, sleep } from "../signals.js";
import { after } from "../time.js";

const PAUSE_MS = 500;
/** The grace time where a stop needs a limit. Kubernetes kills a process after 30 s. */
export const GRACE_MS = 25_000;
/** A stop without a limit reports the handlers that it waits for: first after a short time, and then regularly. */
const REPORT_FIRST_MS = 5000;
const REPORT_EVERY_MS = 60_000;
/** How long a handler may continue after its time limit, before its service fails. */
const BLOCKED_AFTER_MS = 60_000;
/** The time for the process to end, if a handler still runs when its client is closed. */
export const HANDOVER_DELAY = "10s";

/** A worker, a runner or an election. It continues through outages until it is stopped. */
export interface Service extends AsyncDisposable {
  /**
   * Resolved when it was stopped, and rejected if it has failed for good. Unless the program handles this rejection,
   * Node.js ends the process.
   */
  readonly done: Promise<void>;
  /**
   * Start nothing new, and wait until the handlers in progress have returned. After `graceMs`, abort their signals, and
   * wait only 3 s more. The signal of a leader is aborted at once. A handler keeps its work until it returns, or the
   * client is closed. From now on, its errors are only logged, except for `PermanentError` and the time limit.
   * Without a limit, it waits for the cluster until 28 s after the last handler. Do not await this in a handler.
   */
  stop(options?: { graceMs?: number }): Promise<void>;
}

export interface ServiceOptions {
  /** Stops it, as `stop()` does. */
  signal?: AbortSignal;
  /**
   * The default of `stop()`. For a worker, the default is `Infinity`, or 25,000 if `KUBERNETES_SERVICE_HOST` is set.
   * For a runner, it is 25,000, and for an election, 0.
   */
  graceMs?: number;
}

export type Handler<T> = (held: T) => unknown;

/** Why a handler was first interrupted. */
type Reason = "stop" | "limit" | "cancel" | "loss";

/** How the call of a handler has ended. It is still `running` if the close of the client has stopped waiting. */
export type Ending = { reason?: Reason } & (
  { is: "returned"; result: unknown } | { is: "thrown"; error: unknown } | { is: "skipped" | "running" }
);

/** The life cycle that all services share. */
export class ServiceLoop implements Service {
  readonly done: Promise<void>;
  /** Resolved with `done`. It is never rejected, so waiting for it does not hide a failure from the program. */
  readonly ended: Promise<void>;
  /** Resolved when it has released all its work, which can be later than `ended`. */
  readonly released: Promise<void>;
  /** Aborted when the program has stopped it, or has closed the client. */
  readonly stopped = new Scope();
  /** Aborted when it takes no new work: it was stopped, or has failed. */
  readonly stopping = new Scope();
  readonly #interrupted = new Scope();
  readonly #handingOver = new Scope();
  /** The holds of the handlers in progress that are not blocked. */
  readonly #awaited = new Set<Hold>();
  readonly #graceTimers: (() => void)[] = [];
  readonly #graceMs: number;
  #failure?: { error: unknown };
  #hasEnded = false;
  /** It was stopped without a limit. */
  #isDraining = false;

  constructor(
    readonly connection: Connection,
    readonly subject: string,
    { signal, graceMs = GRACE_MS }: ServiceOptions,
    run: (loop: ServiceLoop) => Promise<void>,
  ) {
    this.#graceMs = graceMs;
    const unsubscribe = signal && onAbort(signal, () => this.#stop(graceMs));
    const overdue = new Promise<void>((resolve) => {
      const giveUp = () => {
        connection.report(`${subject} has ended`, new Error("its work is still in progress"));
        resolve();
      };
      onAbort(this.#interrupted, () => this.#graceTimers.push(after(CLEAN_UP_MS, giveUp)));
    });
    this.released = run(this).catch((error: unknown) => this.fail(error));
    this.ended = Promise.race([this.released, overdue]).then(() => {
      this.#hasEnded = true;
      unsubscribe?.();
      for (const cancel of this.#graceTimers) cancel();
    });
    this.done = this.ended.then(() => {
      if (this.#failure) throw this.#failure.error;
    });
  }

  async stop(options: { graceMs?: number } = {}): Promise<void> {
    checkOptions("stop", options);
    this.#stop(options.graceMs ?? this.#graceMs);
    await this.ended;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** Stop now, and wait a short time. Then begin to release the work of the handlers that still run. */
  async close(): Promise<void> {
    this.#stop(0);
    await settled(this.released, CLEAN_UP_MS);
    this.#handingOver.abort();
    void this.connection.cleanUp(`stop ${this.subject}`, this.released);
  }

  /** End the service for good, and reject `done`. */
  fail(error: unknown, graceMs = 0): void {
    if (!this.#failure) this.connection.report(`${this.subject} has failed`, error);
    this.#failure ??= { error };
    this.#beginStop(graceMs);
  }

  /** Repeat a step until the service is stopped or `ended` is aborted. Pause after outages and losses. */
  async repeat(step: (signal: Scope) => Promise<void>, ended?: Scope): Promise<void> {
    using scope = new Scope(this.stopping, ended);
    let isReported = false;
    while (!scope.aborted) {
      try {
        await step(scope);
        isReported = false;
      } catch (error) {
        if (scope.aborted) return;
        if (this.connection.awaitsToken(error)) isReported = true;
        else if (!isTemporary(error) && !(error instanceof LostError)) return this.fail(error);
        if (!isReported) this.connection.report(`${this.subject} will try again`, error);
        isReported = true;
        await sleep(PAUSE_MS, scope);
      }
    }
  }

  /**
   * Call a handler, unless its grant is lost or the service is stopping. Return when the grant may be released: `stop`,
   * the time limit, `cancel` and a loss only abort the signal of the handler.
   */
  async call<T>(
    hold: Hold,
    handler: Handler<T>,
    held: T,
    {
      maxRunMs = Infinity,
      stop = this.#interrupted,
      cancel,
    }: { maxRunMs?: number; stop?: Scope; cancel?: Scope } = {},
  ): Promise<Ending> {
    let reason: Reason | undefined;
    const firstReason = () => (reason ??= hold.isHeld() ? undefined : "loss");
    const interrupt = (by: Reason, why: string) => {
      reason = firstReason() ?? by;
      hold.lose(why);
    };
    const run = async (): Promise<Ending> => {
      if (firstReason() || this.stopping.aborted) return { is: "skipped", reason };
      try {
        return { is: "returned", result: await handler(held), reason: firstReason() };
      } catch (error) {
        return { is: "thrown", error, reason: firstReason() };
      }
    };
    const cancels = [
      onAbort(stop, () => interrupt("stop", `${this.subject} was stopped`)),
      after(maxRunMs, () => {
        cancels.push(after(BLOCKED_AFTER_MS, () => this.#onBlocked(hold)));
        interrupt("limit", `not finished after ${maxRunMs} ms`);
      }),
    ];
    if (cancel) cancels.push(onAbort(cancel, () => interrupt("cancel", "a client has cancelled it")));
    this.#awaited.add(hold);
    const ending = await new Promise<Ending>((resolve) => {
      cancels.push(onAbort(this.#handingOver, () => resolve({ is: "running", reason })));
      void run().then(resolve);
    });
    for (const each of cancels) each();
    hold.lose("its handler has returned");
    this.#stopAwaiting(hold);
    if (ending.is === "running")
      this.connection.report(
        `the handler of ${hold.subject} still runs after close`,
        new Error("end the process, because another one can get its work soon"),
      );
    // The cluster does not delay the release of a revoked grant, so let it expire.
    if (ending.is === "running" && reason === "loss") await sleep(Infinity, this.connection.closed);
    return ending;
  }

  /** Report an error of a handler that does not count as a failure, and so would leave no trace. */
  reportUncounted(hold: Hold, error: unknown): void {
    if (isOrderly(error)) return;
    this.connection.report(
      `the handler of ${hold.subject} has failed after a stop, a cancel or a loss, which is not counted`,
      error,
    );
  }

  #onBlocked(hold: Hold): void {
    const graceMs = this.#graceMs === Infinity ? GRACE_MS : this.#graceMs;
    this.fail(new Error(`${hold.subject} is blocked after maxRunMs; restart the process`), graceMs);
    this.#stopAwaiting(hold);
  }

  #stopAwaiting(hold: Hold): void {
    this.#awaited.delete(hold);
    this.#limitIfIdle();
  }

  /**
   * End a failed service when only blocked handlers are left. Also limit a stop after its last handler, because in an
   * outage, it would repeat the outcomes forever.
   */
  #limitIfIdle(): void {
    if (this.#awaited.size > 0) return;
    if (this.#failure) this.#beginStop(0);
    else if (this.#isDraining) this.#beginStop(GRACE_MS);
  }

  #reportAwaitedAfter(ms: number): void {
    const report = () => {
      if (this.#awaited.size === 0) return;
      const subjects = [...this.#awaited].map(({ subject }) => subject).join(", ");
      this.connection.report(`${this.subject} is stopping, and waits for its handlers`, new Error(subjects));
      this.#reportAwaitedAfter(REPORT_EVERY_MS);
    };
    this.#graceTimers.push(after(ms, report));
  }

  #stop(graceMs: number): void {
    this.stopped.abort();
    this.#beginStop(graceMs);
    if (graceMs !== Infinity || this.#isDraining || this.#hasEnded) return;
    this.#isDraining = true;
    this.#reportAwaitedAfter(REPORT_FIRST_MS);
    this.#limitIfIdle();
  }

  #beginStop(graceMs: number): void {
    if (this.#hasEnded) return;
    this.stopping.abort();
    if (graceMs <= 0) this.#interrupted.abort();
    else this.#graceTimers.push(after(graceMs, () => this.#interrupted.abort()));
  }
}

/** Return whether an error is expected from a handler whose signal was aborted. */
export function isOrderly(error: unknown): boolean {
  if (!isError(error)) return false;
  if ("suppressed" in error && "error" in error) return isOrderly(error.error) && isOrderly(error.suppressed);
  const types = [LostError, ClosedError, PostponeError];
  return error.name === "AbortError" || types.some((type) => error instanceof type);
}
