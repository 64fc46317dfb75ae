import type { RevokedGrant, SessionHold, SessionOpened, SessionRenewed, SessionView } from "./api.js";
import { ClosedError, isProblem, isRefusal, messageOf } from "./errors.js";
import { hasEnded, Hold, Lease } from "./lease.js";
import { type Operation, operation } from "./operations.js";
import type { Connection } from "./rpc/connection.js";
import type { Push } from "./rpc/transport.js";
import { onAbort } from "./signals.js";
import { now, toDuration } from "./time.js";

export interface SessionOptions {
  /** How long the cluster keeps the session and its grants without a renewal. Default: 10,000. */
  ttlMs?: number;
  /** Shown to people who look for the holder of something. Default in Node.js: host name and process id. */
  name?: string;
  /** Cancels the opening, not the session. */
  signal?: AbortSignal;
}

export interface HoldOptions {
  /** Of a semaphore. */
  units?: number;
  /** Of tickets. */
  count?: number;
  /** No work depends on it, so it does not keep a lost session open. */
  passive?: boolean;
}

/** Return all tokens of a grant. Those of several tickets are consecutive. */
export function tokensOf(first: number, { count = 1 }: HoldOptions): number[] {
  return Array.from({ length: count }, (_, index) => first + index);
}

/** The state of a session: its lease, and the grants that the application has not released yet. */
export class SessionState {
  readonly id: string;
  readonly lease: Lease<SessionRenewed>;
  readonly #holds = new Map<Hold, HoldOptions>();
  /** Why grants have ended whose responses may still be on their way, by token. */
  readonly #endedEarly = new Map<number, string>();
  readonly #closed = new AbortController();
  #acquiring = 0;
  #revision?: number;
  #closing?: Promise<unknown>;

  static async open(connection: Connection, options: SessionOptions): Promise<SessionState> {
    const { ttlMs = 10_000, name = connection.platform.processName, signal } = options;
    const opening = operation("openSession", { ttl: toDuration(ttlMs), name });
    for (const until = now() + connection.timeoutMs; ;) {
      try {
        const { body, firstSentAt } = await connection.send(opening, { signal });
        const session = new SessionState(connection, body, firstSentAt);
        // After an outage, too little of the TTL may be left.
        if (now() - firstSentAt < ttlMs / 2 || now() >= until) return session;
        void session.close();
      } catch (error) {
        if (!hasEnded(error) && !isProblem(error, "grant_ended")) throw error;
      }
    }
  }

  private constructor(
    readonly connection: Connection,
    { session: id, ttl_ms: ttlMs }: SessionOpened,
    sentAt: number,
  ) {
    this.id = id;
    this.lease = new Lease(connection, {
      subject: `session ${id}`,
      ttlMs,
      sentAt,
      renewal: operation("renewSession", { session: id }),
      onRenewed: ({ holds_revision }) => void this.#compare(holds_revision),
      onError: (error) => this.onError(error),
    });
    connection.nodes.subscribers.set(id, {
      onPush: (push) => this.#onPush(push),
      onMove: () => this.lease.renewNow(),
    });
    onAbort(this.lease.signal, () => this.#closeIfUnused());
  }

  /** Aborted when the session is being closed. The cluster then releases everything. */
  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  /** Run a request whose response has grants. They can end before {@link hold} is called for them. */
  async acquiring<T>(acquire: () => Promise<T>): Promise<T> {
    this.#acquiring++;
    try {
      return await acquire();
    } finally {
      if (--this.#acquiring === 0) this.#endedEarly.clear();
    }
  }

  /** Register a grant. It may already be lost. */
  hold(subject: string, token: number, options: HoldOptions = {}): Hold {
    const hold = new Hold(this.lease, subject, token);
    this.#holds.set(hold, options);
    // The last comparison did not include this grant.
    this.#revision = undefined;
    const why = tokensOf(token, options)
      .map((each) => this.#endedEarly.get(each))
      .find(Boolean);
    if (why) hold.lose(why);
    return hold;
  }

  /** Note that the application has stopped using a grant. */
  drop(hold: Hold): void {
    hold.lose("it was released");
    this.#holds.delete(hold);
    this.#closeIfUnused();
  }

  /** Send a release until it has a response, or the session is closed. */
  async release<Body>(release: Operation<Body>): Promise<Body> {
    return (await this.connection.persist(release, { signal: this.closed })).body;
  }

  /** Let a release continue in the background. If it fails, renewals must not keep a grant that no caller has. */
  cleanUp(subject: string, release: Promise<unknown>): Promise<unknown> {
    const checked = release.catch((error: unknown) => {
      if (!isRefusal(error)) this.lease.lose(`cannot release ${subject}: ${messageOf(error)}`, error);
      throw error;
    });
    return this.connection.cleanUp(`release ${subject}`, checked);
  }

  /** Read all pages of what the cluster has for this session. */
  async holds(send: (read: Operation<SessionView>) => Promise<SessionView>): Promise<SessionHold[]> {
    const holds: SessionHold[] = [];
    let after: string | undefined;
    do {
      const page = await send(operation("getSession", { session: this.id, after }));
      holds.push(...page.holds);
      after = page.next ?? undefined;
    } while (after);
    return holds;
  }

  /** Apply what an error reports about the session. */
  onError(error: unknown): void {
    if (hasEnded(error)) this.lease.lose(messageOf(error), error);
    if (isProblem(error, "revoked")) for (const grant of error.problem.grants) this.#onRevoked(grant);
  }

  close(): Promise<unknown> {
    const reason = new ClosedError(`session ${this.id} is closed`);
    this.lease.end(reason);
    this.#closed.abort(reason);
    this.connection.nodes.subscribers.delete(this.id);
    const close = operation("closeSession", { session: this.id });
    return (this.#closing ??= this.connection.cleanUp(
      `close session ${this.id}`,
      this.connection.persist(close),
    ));
  }

  /** The cluster may still have a lost session, and other clients wait for its grants. */
  #closeIfUnused(): void {
    if (this.lease.signal.aborted && [...this.#holds.values()].every(({ passive }) => passive))
      void this.close();
  }

  #onPush({ name, data }: Push): void {
    const event = data as RevokedGrant;
    if (name === "expired" || name === "closed")
      this.lease.lose(name === "expired" ? "it has expired" : "it was closed");
    else if (name === "expiring") this.lease.renewNow();
    else if (name === "revoked") this.#onRevoked(event);
    else if (name === "released") this.#lose(event.token, "it was released by another process");
    else if (name === "removed") this.#lose(event.token, "it was removed");
    else if (name === "lost") this.#lose(event.token, "it was taken away");
  }

  #onRevoked({ kind, token, reason }: RevokedGrant): void {
    const why = reason ? `it was revoked (${reason})` : "it was revoked";
    if (kind === "session") this.lease.lose(why);
    else this.#lose(token, why);
  }

  #lose(token: number, why: string): void {
    if (this.#acquiring > 0) this.#endedEarly.set(token, why);
    for (const [hold, options] of this.#holds)
      if (tokensOf(hold.token, options).includes(token)) hold.lose(why);
  }

  /** Find grants that other processes have ended. Pushes can be lost, and HTTP has none. */
  async #compare(revision: number): Promise<void> {
    if (revision === this.#revision || this.#holds.size === 0) return;
    this.#revision = revision;
    const expected = [...this.#holds];
    const units = new Map<number, number | undefined>();
    try {
      const { signal } = this.lease;
      const holds = await this.holds(async (read) => (await this.connection.send(read, { signal })).body);
      for (const hold of holds) units.set(hold.token, hold.units);
    } catch {
      // The next renewal tries again.
      this.#revision = undefined;
      return;
    }
    for (const [hold, options] of expected) {
      const isComplete = tokensOf(hold.token, options).every(
        (token) => units.has(token) && (units.get(token) ?? 1) >= (options.units ?? 1),
      );
      if (!isComplete) hold.lose("it was released or taken away by another process");
    }
  }
}
