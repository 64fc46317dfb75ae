import type { RevokedGrant, SessionOpened } from "./api.js";
import { ClosedError, isProblem, isRefusal, messageOf } from "./errors.js";
import { hasEnded, Hold, Lease } from "./lease.js";
import { type Operation, operation } from "./operations.js";
import type { Connection } from "./rpc/connection.js";
import type { Push } from "./rpc/transport.js";
import { RELEASES_MAX } from "./rpc/window.js";
import { onAbort, Scope, type Signal, sleep } from "./signals.js";
import { now, toDuration } from "./time.js";

const TOKEN_PAUSE_MS = 500;

export interface SessionOptions {
  /** How long the cluster keeps the session and its grants without a renewal. Default: 10,000. */
  ttlMs?: number;
  /** Shown to people who look for the holder of something. Default in Node.js: host name and process id. */
  name?: string;
  /** Cancels the opening, not the session. */
  signal?: AbortSignal;
}

/** The state of a session: its lease, and the grants that the application has not released yet. */
export class SessionState {
  readonly id: string;
  readonly secret: string;
  readonly lease: Lease;
  /** By number, from before the acquire until the release has a response. Others have minus their token. */
  readonly #holds = new Map<number, Hold>();
  /** The numbers of those that are revoked, and marked as lost. */
  readonly #revoked = new Set<number>();
  /** Work depends on these, so they keep a lost session open. */
  readonly #used = new Set<Hold>();
  readonly #closed = new Scope();
  /** The number of releases in progress or queued, and the starts of the queued ones. */
  #releases = 0;
  readonly #queued: (() => void)[] = [];
  #closing?: Promise<unknown>;

  static async open(
    connection: Connection,
    options: Omit<SessionOptions, "signal"> & { signal?: Signal; standbyMs?: number },
  ): Promise<SessionState> {
    const { ttlMs = 10_000, name = connection.platform.processName, signal, standbyMs } = options;
    const opening = operation("openSession", { ttl: toDuration(ttlMs), name });
    for (const until = now() + connection.timeoutMs; ;) {
      // Each attempt opens another session. One whose response is lost holds nothing, and expires.
      const { body, sentAt } = await connection.send(opening, { signal });
      const session = new SessionState(connection, body, sentAt, standbyMs);
      // After a slow response, too little of the TTL may be left.
      if (now() - sentAt < ttlMs / 2 || now() >= until) return session;
      void session.close();
    }
  }

  private constructor(
    readonly connection: Connection,
    { id, session, ttl_ms: ttlMs }: SessionOpened,
    sentAt: number,
    standbyMs?: number,
  ) {
    this.id = id;
    this.secret = session;
    this.lease = new Lease(connection, {
      subject: `session ${id}`,
      ttlMs,
      sentAt,
      standbyMs,
      renewal: () => operation("renewSession", { id, session, revoked: this.revoked }),
      onError: (error) => this.onError(error),
    });
    connection.nodes.subscribers.set(id, {
      onPush: (push) => this.#onPush(push),
      onMove: () => this.lease.renewNow(),
    });
    onAbort(this.lease.ended, () => this.#closeIfUnused());
  }

  /** Aborted when the session is being closed. The cluster then releases everything. */
  get closed(): Scope {
    return this.#closed;
  }

  /** The numbers that each renewal has to name. */
  get revoked(): number[] | undefined {
    return this.#revoked.size > 0 ? [...this.#revoked] : undefined;
  }

  /** Register a number. Its hold can be lost even before the response with its grant arrives. */
  track(subject: string, number: number): Hold {
    const hold = new Hold(this.lease, subject);
    this.#holds.set(number, hold);
    return hold;
  }

  /** Note that the cluster does not have a hold any more. */
  forget(number: number): void {
    this.#holds.delete(number);
    this.#revoked.delete(number);
  }

  /** Note that the application gets a grant. */
  use(hold: Hold, tokens: number[]): void {
    hold.tokens = tokens;
    this.#used.add(hold);
  }

  /** Note that the application has stopped using a grant. */
  drop(hold: Hold): void {
    hold.lose("it was released");
    this.#used.delete(hold);
    this.#closeIfUnused();
  }

  /** Send a release until it has a response, or the session is closed. Then forget its number. */
  async release<Body>(release: Operation<Body>, number?: number): Promise<Body> {
    try {
      return (await this.#inTurn(() => this.connection.persist(release, { signal: this.closed }))).body;
    } finally {
      if (number !== undefined) this.forget(number);
    }
  }

  /** Send a release with a delay. If that is refused, send the plain one, and add `refusal` to its response. */
  async releaseAfter(delayed: Operation<object>, plain: Operation<object>, number: number): Promise<object> {
    for (;;) {
      try {
        const { body } = await this.#inTurn(() =>
          this.connection.send(delayed, { signal: this.closed, timeoutMs: Infinity }),
        );
        this.forget(number);
        return body;
      } catch (refusal) {
        // The access token may be replaced soon.
        if (!isProblem(refusal, "access_token_invalid") && !this.connection.awaitsToken(refusal))
          return { ...(await this.release(plain, number)), refusal };
      }
      await sleep(TOKEN_PAUSE_MS, this.closed);
    }
  }

  async #inTurn<Result>(release: () => Promise<Result>): Promise<Result> {
    if (++this.#releases > RELEASES_MAX) await new Promise<void>((start) => this.#queued.push(start));
    try {
      return await release();
    } finally {
      this.#releases--;
      this.#queued.shift()?.();
    }
  }

  /** Let a release continue in the background. If it fails, renewals must not keep a grant that no caller has. */
  cleanUp(subject: string, release: Promise<unknown>): Promise<unknown> {
    const checked = release.catch((error: unknown) => {
      if (!isRefusal(error)) this.lease.lose(`cannot release ${subject}: ${messageOf(error)}`, error);
      throw error;
    });
    return this.connection.cleanUp(`release ${subject}`, checked);
  }

  /** Apply what an error reports about the session. */
  onError(error: unknown): void {
    if (hasEnded(error)) this.lease.lose(messageOf(error), error);
    if (isProblem(error, "revoked")) for (const grant of error.problem.grants) this.#onRevoked(grant);
  }

  close(): Promise<unknown> {
    const reason = new ClosedError(`session ${this.id} is closed`);
    this.lease.ended.abort(reason);
    this.#closed.abort(reason);
    this.connection.nodes.subscribers.delete(this.id);
    const close = operation("closeSession", { id: this.id, session: this.secret });
    return (this.#closing ??= this.connection.cleanUp(
      `close session ${this.id}`,
      this.connection.persist({ ...close, repeatable: true }),
    ));
  }

  /** The cluster may still have a lost session, and other clients wait for its grants. */
  #closeIfUnused(): void {
    if (this.lease.ended.aborted && this.#used.size === 0) void this.close();
  }

  #onPush({ name, data }: Push): void {
    const event = data as RevokedGrant;
    if (name === "expired" || name === "closed")
      this.lease.lose(name === "expired" ? "it has expired" : "it was closed");
    else if (name === "expiring") this.lease.renewNow();
    else if (name === "removed") this.#lose(event.token, "it was removed");
    else if (name === "lost") this.#lose(event.token, "it was taken away");
    else if (name === "revoked" && event.kind === "session") this.lease.lose(whyRevoked(event));
    else if (name === "revoked") {
      this.#lose(event.token, whyRevoked(event));
      // Its refusal has the number.
      this.lease.renewNow();
    }
  }

  #onRevoked(grant: RevokedGrant): void {
    const hold = this.#holds.get(grant.hold);
    if (grant.kind === "session") this.lease.lose(whyRevoked(grant));
    else if (hold && !this.#revoked.has(grant.hold)) {
      hold.lose(whyRevoked(grant));
      this.#revoked.add(grant.hold);
      this.lease.renewNow();
    }
  }

  #lose(token: number, why: string): void {
    for (const hold of this.#holds.values()) if (hold.tokens.includes(token)) hold.lose(why);
  }
}

function whyRevoked({ reason }: RevokedGrant): string {
  return reason ? `it was revoked (${reason})` : "it was revoked";
}
