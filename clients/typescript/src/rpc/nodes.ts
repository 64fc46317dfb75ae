import type { Platform } from "../platform/types.js";
import { onAbort, type Scope } from "../signals.js";
import { now } from "../time.js";
import { KnownCluster } from "./cluster.js";
import { Endpoints } from "./endpoints.js";
import { Link } from "./link.js";
import type { Push } from "./transport.js";

/** The time in which a client regains one move away from a busy node. */
const BUSY_MOVE_INTERVAL_MS = 30_000;

export interface Subscriber {
  onPush(push: Push): void;
  /** The client uses another node. Pushes follow a session only with its next renewal. */
  onMove(): void;
}

/** Chooses the node. A client stays with one until it fails, and then uses the next. */
export class Nodes {
  /** By the id of their session. */
  readonly subscribers = new Map<string, Subscriber>();
  readonly #platform: Platform;
  readonly #endpoints: Endpoints;
  readonly #closed: Scope;
  readonly #cluster = new KnownCluster();
  readonly #links = new Set<Link>();
  #compared?: Promise<void>;
  #current?: Link;
  /** To the same node, for the attempts that do not fit. */
  #spare?: Link;
  #endpoint: string;
  #busyMovesRegainedAt = -Infinity;

  constructor(platform: Platform, closed: Scope) {
    this.#platform = platform;
    this.#endpoints = new Endpoints(platform);
    this.#endpoint = platform.endpoints[0]!;
    this.#closed = closed;
    onAbort(closed, () => this.#links.forEach((link) => link.close(closed.reason)));
  }

  get count(): number {
    return this.#endpoints.all.length;
  }

  /** Return the endpoints, the current one first, and the headers of a request. */
  target(authorization: string | undefined): { endpoints: string[]; headers: Record<string, string> } {
    return {
      endpoints: [...new Set([this.#endpoint, ...this.#endpoints.all])],
      headers: { ...this.#cluster.headers(), ...(authorization && { authorization }) },
    };
  }

  /** Before the first attempt, check that all endpoints belong to one cluster, and choose one that responds. */
  ready(): Promise<void> {
    return (this.#compared ??= this.#endpoints
      .resolve()
      .then((all) => this.#cluster.compare(this.#platform, all, this.#closed.signal))
      .then(
        (endpoint) => void (this.#endpoint = endpoint),
        (error: unknown) => {
          this.#compared = undefined;
          throw error;
        },
      ));
  }

  /** Return the link on whose channel a call of the window would be sent immediately, if there is one. */
  channelFor(body?: string): Link | undefined {
    return this.#current?.hasChannelFor(body) ? this.#current : undefined;
  }

  /** Return the link for a new attempt. The calls of the window share one, to keep their order. */
  link(authorization: string | undefined, isWindowed = false): Link {
    this.#closed.throwIfAborted();
    this.#current ??= this.#open(authorization);
    if (isWindowed || !this.#current.isFull) return this.#current;
    if (this.#spare && !this.#spare.isFull) return this.#spare;
    this.#spare?.retire();
    return (this.#spare = this.#open(authorization));
  }

  #open(authorization: string | undefined): Link {
    const link: Link = new Link(this.#endpoint, {
      platform: this.#platform,
      cluster: this.#cluster,
      authorization,
      mayUseBalancer: this.#platform.endpoints.length === 1 && this.#cluster.isKnown,
      onPush: (push) => {
        if (push.name === "draining") this.leave(link);
        else this.subscribers.get((push.data as { session?: string } | null)?.session ?? "")?.onPush(push);
      },
      onBroken: (error) => {
        if (link !== this.#spare) return this.fail(link, error);
        // A node closes an idle channel, which is no reason to leave it.
        link.close(error);
        this.#spare = undefined;
      },
    });
    this.#links.add(link);
    onAbort(link.closed, () => this.#links.delete(link));
    return link;
  }

  /**
   * Return whether the client may leave a busy node now, and if so, count the move. Each move needs new connections.
   * If all nodes are busy, their handshakes would keep new clients out. So a client has enough moves to reach each
   * node once, and regains them slowly (a token bucket).
   */
  allowBusyMove(link: Link): boolean {
    if (link !== this.#current && link !== this.#spare) return true; // Another call has made this move.
    const moves = Math.max(this.count, 3) - 1; // One endpoint may be a load balancer.
    const debtMs = Math.max(this.#busyMovesRegainedAt - now(), 0) + BUSY_MOVE_INTERVAL_MS;
    if (debtMs > moves * BUSY_MOVE_INTERVAL_MS) return false;
    this.#busyMovesRegainedAt = now() + debtMs;
    return true;
  }

  /** Send new attempts to the next node. Those in progress can still get their responses. */
  leave(link: Link): void {
    link.retire();
    if (link !== this.#current && link !== this.#spare) return;
    this.#current?.retire();
    this.#spare?.retire();
    this.#current = this.#spare = undefined;
    this.#endpoint = this.#endpoints.after(link.endpoint, link.hasWorked);
    for (const subscriber of this.subscribers.values()) subscriber.onMove();
  }

  /** Give a node up, so that its attempts in progress are repeated at the next one. */
  fail(failed: Link, reason: unknown): void {
    if (failed.closed.aborted) return;
    for (const link of this.#links) {
      if (link.endpoint !== failed.endpoint) continue;
      link.close(reason);
      this.leave(link);
    }
  }
}
