import type { Platform } from "../platform/types.js";
import { abortable, onAbort, Scope, settled } from "../signals.js";
import { now } from "../time.js";
import { Channel, mayCloseChannel } from "./channel.js";
import type { KnownCluster } from "./cluster.js";
import { Http } from "./http.js";
import type { Attempt, Push, Reply, Transport } from "./transport.js";
import { PLACES } from "./window.js";

const LOAD_OF_WATCH = 16;
/** A channel may have 512 operations with 8 MiB, and 32 watches. Load counts each of them in operations. */
const LOAD_MAX = 512 - PLACES - LOAD_OF_WATCH;
const BODY_LENGTH_PER_LOAD = 5000;
/** A load balancer may still send connections to a frozen node. Another handshake begins after each wait. */
const BALANCER_WAIT_MS = 1500;
const BALANCER_HANDSHAKES = 4;

export interface LinkOptions {
  platform: Platform;
  cluster: KnownCluster;
  authorization: string | undefined;
  /** The client reconnects, and was given only one URL. */
  mayUseBalancer: boolean;
  onPush(push: Push): void;
  /** The channel is broken. */
  onBroken(error: unknown): void;
}

/** Start handshakes until one has ended; return its result, and abort the others. */
async function firstHandshake<Result>(
  connect: (signal: AbortSignal) => Promise<Result>,
  closed: Scope,
): Promise<Result> {
  const controllers: AbortController[] = [];
  const handshakes: Promise<Result>[] = [];
  let first: AbortController | undefined;
  do {
    const controller = new AbortController();
    onAbort(closed, () => controller.abort(closed.reason));
    controllers.push(controller);
    handshakes.push(connect(controller.signal).finally(() => (first ??= controller)));
    await settled(Promise.race(handshakes), BALANCER_WAIT_MS);
  } while (!first && !closed.aborted && handshakes.length < BALANCER_HANDSHAKES);
  await Promise.race(handshakes);
  for (const controller of controllers) if (controller !== first) controller.abort();
  return handshakes[controllers.indexOf(first!)]!;
}

/** The connection to one node: a channel, or HTTP if the channel is refused. */
export class Link {
  readonly #closed = new Scope();
  readonly #http: Http;
  readonly #transport: Promise<Transport>;
  #hasChannel = false;
  #hasWorked = false;
  #index = 0;
  #advancedAt = -Infinity;
  #load = 0;
  /** For how long callers have waited in vain since the last response, and when the last one has given up. */
  #silentMs = 0;
  #givenUpAt = -Infinity;
  #retired = false;

  constructor(
    readonly endpoint: string,
    { platform, cluster, authorization, mayUseBalancer, onPush, onBroken }: LinkOptions,
  ) {
    this.#http = new Http(platform, endpoint, cluster);
    const headers = { ...cluster.headers(), ...(authorization && { authorization }) };
    const connect = (signal: AbortSignal) => platform.connect(endpoint, headers, signal);
    const connected = mayUseBalancer ? firstHandshake(connect, this.closed) : connect(this.closed.signal);
    // Over HTTP, a node of another cluster refuses each operation.
    this.#transport = connected.then(({ socket, clusterId }) =>
      cluster.accepts(clusterId) && socket ? new Channel(platform, socket, onPush, onBroken) : this.#http,
    );
    this.#transport.then((transport) => (this.#hasChannel = transport !== this.#http), onBroken);
  }

  get closed(): Scope {
    return this.#closed;
  }

  /** Return whether this body would be sent on a channel immediately. */
  hasChannelFor(body?: string): boolean {
    return this.#hasChannel && !mayCloseChannel(body);
  }

  /** True once a request has had a successful response. */
  get hasWorked(): boolean {
    return this.#hasWorked;
  }

  /** When a response on its channel has last had a new log position. */
  get advancedAt(): number {
    return this.#advancedAt;
  }

  /** True if it has room only for the calls of the window. */
  get isFull(): boolean {
    return this.#load >= LOAD_MAX;
  }

  /** Return the response, or throw if there is none. */
  async send(attempt: Attempt, signal: Scope): Promise<Reply> {
    using scope = new Scope(signal, this.closed);
    const length = attempt.body?.length ?? 0;
    const load = attempt.onPush ? LOAD_OF_WATCH : 1 + Math.floor(length / BODY_LENGTH_PER_LOAD);
    this.#load += load;
    try {
      const transport = await abortable(this.#transport, scope);
      scope.throwIfAborted();
      const reply = await (mayCloseChannel(attempt.body) ? this.#http : transport).send(attempt, scope);
      this.#silentMs = 0;
      this.#hasWorked ||= reply.status < 300;
      if (this.#hasChannel && reply.index && reply.index > this.#index) {
        this.#index = reply.index;
        this.#advancedAt = now();
      }
      return reply;
    } catch (error) {
      throw scope.aborted ? scope.reason : error;
    } finally {
      this.#load -= load;
      if (this.#retired) this.retire();
    }
  }

  /** Record that a caller has given up an attempt. Return for how long callers have waited since the last response. */
  onGivenUp(beganAt: number): number {
    this.#silentMs += now() - Math.max(beganAt, this.#givenUpAt, this.#advancedAt);
    this.#givenUpAt = now();
    return this.#silentMs;
  }

  /** Close the link when its attempts in progress have ended. */
  retire(): void {
    this.#retired = true;
    if (this.#load === 0) this.close(new Error("the connection is no longer used"));
  }

  close(reason: unknown): void {
    this.#closed.abort(reason);
  }
}
