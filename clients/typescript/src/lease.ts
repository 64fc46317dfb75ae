import type { ProblemDocument } from "./api.js";
import { isProblem, LostError, messageOf, ProblemError } from "./errors.js";
import type { Operation } from "./operations.js";
import type { Renewed } from "./platform/types.js";
import type { Connection } from "./rpc/connection.js";
import { onAbort, Scope } from "./signals.js";
import { after, CLOCK_CHECK_MS, now } from "./time.js";
import { renewals } from "./turns.js";

let lastId = 0;

/** Something that is held until it is lost. */
export interface Held {
  /** Aborted with a `LostError` when it is no longer held. Pass it to all work that depends on it. */
  readonly signal: AbortSignal;
  /** The fencing token. Reading it checks the clock, and throws `LostError` if it is no longer held. */
  readonly token: number;
}

export interface LeaseOptions {
  /** For messages, such as `session 7-5be1`. */
  subject: string;
  ttlMs: number;
  /** When the request that has created the lease was sent. */
  sentAt: number;
  marginMaxMs?: number;
  /** For how long a thread renews it while the event loop is blocked: 0, or a `StandbyLease.limitMs`. */
  standbyMs?: number;
  renewal: () => Operation<Renewed>;
  onRenewed?(body: Renewed): void;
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
  /** Aborted when it is lost or has ended. */
  readonly ended: Scope;
  readonly #id = ++lastId;
  readonly #connection: Connection;
  readonly #options: LeaseOptions;
  #cancelTimer?: () => void;
  #isRenewing = false;
  #isRenewalDue = false;
  #sentAt = -Infinity;
  #intervalMs = 0;
  #renewAt = 0;
  #deadline = 0;
  #responseMs = 0;
  #lastError: unknown;
  #checkedAt = now();
  /** It has expired while its timer could not run. */
  wasBlocked = false;

  constructor(connection: Connection, options: LeaseOptions) {
    this.#connection = connection;
    this.#options = options;
    this.ended = new Scope(connection.closed);
    this.#extend(options.ttlMs, options.sentAt);
    this.#setTimer();
    this.#standBy();
    onAbort(this.ended, () => {
      this.#cancelTimer?.();
      connection.standby?.delete(this.#id);
      this.ended[Symbol.dispose]();
    });
  }

  /** Read the clock, because the timer is late after a pause of the process. */
  isHeld(): boolean {
    if (this.#hasExpired()) this.#connection.standby?.collect();
    if (this.#hasExpired()) this.ended.abort(this.#expiry());
    return !this.ended.aborted;
  }

  /** Renew it without delay; if a renewal is in progress, after that one. */
  renewNow(): void {
    this.#isRenewalDue = true;
    queueMicrotask(() => this.#check());
  }

  lose(why: string, cause?: unknown): void {
    this.ended.abortWith(() => new LostError(`${this.#options.subject} was lost: ${why}`, { cause }));
  }

  #hasExpired(): boolean {
    return !this.ended.aborted && now() >= this.#deadline;
  }

  /** End the lease or renew it, if the time for that has come. */
  #check(): void {
    this.#connection.standby?.onTurn();
    this.#connection.standby?.collect();
    if (!this.isHeld()) return;
    this.#checkedAt = now();
    if (!this.#isRenewing && (this.#isRenewalDue || now() >= this.#renewAt)) {
      const renewal = this.#renew().finally(() => renewals.delete(renewal));
      renewals.add(renewal);
    }
    this.#setTimer();
  }

  #standBy(): void {
    const { renewal, standbyMs: limitMs } = this.#options;
    if (limitMs === 0 || this.ended.aborted) return;
    const onRenewed = (body: Renewed, sentAt: number) => this.#renewed(body, sentAt);
    const onRevoked = (problem: ProblemDocument) => this.#options.onError?.(new ProblemError(problem));
    const lease = { renewal, intervalMs: this.#intervalMs, limitMs, onRenewed, onRevoked };
    this.#connection.standby?.set(this.#id, lease);
  }

  #setTimer(): void {
    const dueAt = this.#isRenewing ? this.#deadline : Math.min(this.#renewAt, this.#deadline);
    this.#cancelTimer?.();
    this.#cancelTimer = after(Math.min(dueAt - now(), CLOCK_CHECK_MS), () => this.#check());
  }

  async #renew(): Promise<void> {
    this.#isRenewing = true;
    this.#isRenewalDue = false;
    try {
      // A node that hangs must leave time for the others, but slow responses must not be dropped.
      const attemptMs = Math.max(this.#intervalMs, 2 * this.#responseMs);
      const options = { signal: this.ended, attemptMs, timeoutMs: Infinity };
      const { body, sentAt } = await this.#connection.send(this.#options.renewal(), options);
      if (this.isHeld() && this.#renewed(body, sentAt)) this.#responseMs = now() - sentAt;
      this.#standBy();
    } catch (error) {
      this.#lastError = error;
      this.#renewAt = now() + this.#intervalMs / 2;
      if (hasEnded(error)) this.lose(messageOf(error), error);
      else this.#options.onError?.(error);
    }
    this.#isRenewing = false;
    this.#check();
  }

  /** Apply a renewal and return true, unless a later one has overtaken it. */
  #renewed(body: Renewed, sentAt: number): boolean {
    if (sentAt < this.#sentAt) return false;
    this.#lastError = undefined;
    this.#extend(body.expires_in_ms, sentAt);
    this.#options.onRenewed?.(body);
    return true;
  }

  #extend(ttlMs: number, sentAt: number): void {
    this.#sentAt = sentAt;
    this.#intervalMs = intervalMs(ttlMs);
    this.#renewAt = sentAt + this.#intervalMs;
    this.#deadline = sentAt + usableMs(ttlMs, this.#options.marginMaxMs);
  }

  #expiry(): LostError {
    this.wasBlocked = now() - this.#checkedAt > CLOCK_CHECK_MS + this.#options.ttlMs / 2;
    let why = this.#lastError ? messageOf(this.#lastError) : "no response";
    if (this.wasBlocked)
      why = "the event loop was blocked, or the process was paused; move blocking work to a worker thread";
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
  /** Aborted when it is no longer held. */
  readonly ended = new Scope();
  readonly #lease: Pick<Lease, "isHeld" | "ended">;
  #unsubscribe?: () => void;

  constructor(
    lease: Pick<Lease, "isHeld" | "ended">,
    readonly subject: string,
    /** One for each ticket, or the only one; none while the hold waits. */
    public tokens: number[] = [],
  ) {
    this.#lease = lease;
    this.#unsubscribe = onAbort(lease.ended, () =>
      this.lose(messageOf(lease.ended.reason), lease.ended.reason),
    );
  }

  /** Return whether it is still held, by the clock. */
  isHeld(): boolean {
    return this.#lease.isHeld() && !this.ended.aborted;
  }

  lose(why: string, cause?: unknown): void {
    this.#unsubscribe?.();
    this.ended.abortWith(() => new LostError(`${this.subject} is no longer held: ${why}`, { cause }));
  }

  /** Return the object for the application: `members`, whose getters stay getters, with those of `Held`. */
  expose<Members extends object>(members: Members): Held & Members {
    return withHeld(members, this);
  }
}

/**
 * Return a function that adds getters to an object, which compute their values from a source. All objects share these
 * getters. With getters of their own, short jobs would spend a fifth of their time in the garbage collector.
 */
export function sharedGetters<Source, Values extends object>(reads: {
  [Name in keyof Values]: (source: Source) => Values[Name];
}): <Members extends object>(members: Members, source: Source) => Members & Readonly<Values> {
  const key = Symbol();
  const getters = Object.entries<(source: Source) => unknown>(reads).map(([name, read]) => {
    function get(this: { [key]: () => Source }) {
      return read(this[key]());
    }
    return [name, { get, enumerable: true, configurable: true }] as const;
  });
  return (members, source) => {
    // A function, because a proxy such as that of Vue would wrap an object, and hide its private fields.
    Object.defineProperty(members, key, { value: () => source });
    for (const [name, getter] of getters) Object.defineProperty(members, name, getter);
    return members as typeof members & Values;
  };
}

const withHeld = sharedGetters<Hold, Held>({
  signal: (hold) => hold.ended.signal,
  token(hold) {
    if (!hold.isHeld()) throw hold.ended.reason;
    return hold.tokens[0]!;
  },
});
