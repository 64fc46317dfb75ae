import { isProblem, LostError, messageOf } from "./errors.js";
import type { Operation } from "./operations.js";
import type { Connection, Result } from "./rpc/connection.js";
import { onAbort, Scope, sleep, Wakeup } from "./signals.js";
import { now } from "./time.js";

/** Timers do not count the time in which the machine sleeps, so the clock is read this often. */
const CLOCK_CHECK_MS = 250;

/** Something that is held until it is lost. */
export interface Held {
  /** Aborted with a `LostError` when it is no longer held. Pass it to all work that depends on it. */
  readonly signal: AbortSignal;
  /** The fencing token. Reading it checks the clock, and throws `LostError` if it is no longer held. */
  readonly token: number;
}

type Renewed = { expires_in_ms: number };

export interface LeaseOptions {
  /** For messages, such as `session 7-5be1`. */
  subject: string;
  ttlMs: number;
  /** When the request that has created the lease was sent. */
  sentAt: number;
  marginMaxMs?: number;
  renewal(): Operation<Renewed>;
  onError?(error: unknown): void;
}

/** Return the time between renewals. */
export function intervalMs(ttlMs: number): number {
  return Math.min(ttlMs / 5, 5000);
}

/** Return how long after sending a renewal the client may rely on it. The margin is for stopping the work. */
export function usableMs(ttlMs: number, marginMaxMs = Infinity): number {
  return ttlMs - Math.min(marginMaxMs, Math.max(ttlMs / 10, Math.min(200, ttlMs / 5)));
}

/**
 * Renews a session or the reservation of a job.
 *
 * It is lost shortly before the TTL has passed since the last successful renewal was *sent*. The cluster counts from
 * a later time, so no other client can hold the same yet. A loss is final.
 */
export class Lease {
  readonly #connection: Connection;
  readonly #options: LeaseOptions;
  readonly #scope: Scope;
  readonly #wakeup = new Wakeup();
  #intervalMs = 0;
  #renewAt = 0;
  #deadline = 0;
  #responseMs = 0;
  #lastError: unknown;

  constructor(connection: Connection, options: LeaseOptions) {
    this.#connection = connection;
    this.#options = options;
    this.#scope = new Scope(connection.closed);
    this.#extend(options.ttlMs, options.sentAt);
    onAbort(this.signal, () => this.#scope[Symbol.dispose]());
    void this.#keepRenewing();
    void this.#watchClock();
  }

  get signal(): AbortSignal {
    return this.#scope.signal;
  }

  /** Read the clock, because the timer is late after a pause of the process. */
  isHeld(): boolean {
    if (!this.signal.aborted && now() >= this.#deadline) this.end(this.#expiry());
    return !this.signal.aborted;
  }

  renewNow(): void {
    this.#wakeup.wake();
  }

  lose(why: string, cause?: unknown): void {
    this.end(new LostError(`${this.#options.subject} was lost: ${why}`, { cause }));
  }

  end(reason: unknown): void {
    this.#scope.abort(reason);
  }

  async #watchClock(): Promise<void> {
    while (this.isHeld()) await sleep(Math.min(this.#deadline - now(), CLOCK_CHECK_MS), this.signal);
  }

  async #keepRenewing(): Promise<void> {
    for (;;) {
      await this.#wakeup.sleep(this.#renewAt - now(), this.signal);
      if (!this.isHeld()) return;
      try {
        // A node that hangs must leave time for the others, but slow responses must not be dropped.
        const attemptMs = Math.max(this.#intervalMs, 2 * this.#responseMs);
        const options = { signal: this.signal, attemptMs, timeoutMs: Infinity };
        this.#renewed(await this.#connection.send(this.#options.renewal(), options));
      } catch (error) {
        this.#lastError = error;
        this.#renewAt = now() + this.#intervalMs / 2;
        if (hasEnded(error)) this.lose(messageOf(error), error);
        else this.#options.onError?.(error);
      }
    }
  }

  #renewed({ body, sentAt }: Result<Renewed>): void {
    if (!this.isHeld()) return;
    this.#lastError = undefined;
    this.#responseMs = now() - sentAt;
    this.#extend(body.expires_in_ms, sentAt);
  }

  #extend(ttlMs: number, sentAt: number): void {
    this.#intervalMs = intervalMs(ttlMs);
    this.#renewAt = sentAt + this.#intervalMs;
    this.#deadline = sentAt + usableMs(ttlMs, this.#options.marginMaxMs);
  }

  #expiry(): LostError {
    const why = this.#lastError ? messageOf(this.#lastError) : "no response";
    return new LostError(`${this.#options.subject} was not renewed in time: ${why}`, {
      cause: this.#lastError,
    });
  }
}

/** Return whether an error means that a session or a reservation has ended. */
export function hasEnded(error: unknown): boolean {
  return isProblem(
    error,
    "session_expired",
    "session_not_found",
    "stale_token",
    "not_reserved",
    "job_not_found",
  );
}

/** One use of a fencing token. It ends with its lease, or earlier. */
export class Hold {
  readonly #lost = new AbortController();
  readonly #lease: Pick<Lease, "isHeld" | "signal">;
  #unsubscribe?: () => void;

  constructor(
    lease: Pick<Lease, "isHeld" | "signal">,
    readonly subject: string,
    /** One for each ticket, or the only one; none while the hold waits. */
    public tokens: number[] = [],
  ) {
    this.#lease = lease;
    this.#unsubscribe = onAbort(lease.signal, () =>
      this.lose(messageOf(lease.signal.reason), lease.signal.reason),
    );
  }

  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** Return whether it is still held, by the clock. */
  isHeld(): boolean {
    return this.#lease.isHeld() && !this.signal.aborted;
  }

  lose(why: string, cause?: unknown): void {
    this.#unsubscribe?.();
    this.#lost.abort(new LostError(`${this.subject} is no longer held: ${why}`, { cause }));
  }

  /** Return the object for the application. */
  expose<Members extends object>(members: Members): Held & Members {
    const token = () => {
      if (!this.isHeld()) throw this.signal.reason;
      return this.tokens[0]!;
    };
    return {
      ...members,
      signal: this.signal,
      get token() {
        return token();
      },
    };
  }
}
