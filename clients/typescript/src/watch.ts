import type { WatchEvent, WatchOpened, WatchResync } from "./api.js";
import { isClientFailure, isProblem, isTemporary, ProblemError } from "./errors.js";
import { rawOperation } from "./operations.js";
import { type Connection, throwIfError } from "./rpc/connection.js";
import type { Push } from "./rpc/transport.js";
import { abortable, Scope, sleep, Wakeup } from "./signals.js";
import { after } from "./time.js";

/** A node sends a heartbeat after 5 s without events. */
const SILENCE_MS = 12_000;
const TOKEN_PAUSE_MS = 500;
/** If the application is this far behind, the stream is closed, and resumed when it has caught up. */
const BUFFER_MAX = 10_000;

/** Events are lost, because no node keeps them any longer. Read the current state again. */
export interface Resync extends Partial<WatchEvent> {
  readonly what: "resync";
  /** The watch continues after this log position. */
  readonly index: number;
}

export interface WatchOptions {
  /** Only events of these objects, such as `/locks/orders`; with `/` or `*` at the end, of all with this prefix. */
  path?: string | readonly string[];
  /** Only events whose path starts with one of these. */
  prefix?: string | readonly string[];
  /** Only events of this session. */
  session?: string;
  /** Start after this log position. Default: with new events. */
  after?: number;
  /** Ends the watch, which then throws the reason of the signal. */
  signal?: AbortSignal;
}

/** The position of a watch, over any number of streams. */
export class Cursor {
  #last = { index: -1, seq: 0 };
  #resyncs = 0;

  constructor(
    /** The next stream starts after this log position. */
    public after: number | undefined,
    /** Their number changes with the addresses of a name. */
    readonly nodes: { readonly count: number },
  ) {}

  /** Return the event of a push if it is new, or "next" if the watch should continue at another node. */
  read({ name, data, index }: Push): WatchEvent | Resync | "next" | undefined {
    if (name === "bye") return "next";
    if (name === "open") return void (this.after ??= (data as WatchOpened).after);
    if (name === "resync") {
      // A node that has restarted has fewer events than the others.
      if (++this.#resyncs < this.nodes.count) return "next";
      index = (data as WatchResync).from;
    }
    this.#resyncs = 0;
    // Only the last event of a log entry has a position, so the others can be sent again.
    if (index !== null) this.after = Math.max(this.after ?? 0, index);
    if (name === "resync") return { what: "resync", index: index ?? 0 };
    const event = data as WatchEvent | null;
    if (typeof event?.index !== "number" || typeof event.seq !== "number") return undefined;
    if ((event.index - this.#last.index || event.seq - this.#last.seq) <= 0) return undefined;
    this.#last = event;
    return event;
  }
}

/** Return the header `authorization`, also after an outage of the source of the token. */
async function authorizationOf(connection: Connection, signal: Scope): Promise<string | undefined> {
  for (;;) {
    try {
      return await abortable(connection.authorization(), signal);
    } catch (error) {
      if (signal.aborted || !connection.awaitsToken(error)) throw error;
    }
    await sleep(TOKEN_PAUSE_MS, signal);
  }
}

/** Yield events in log order, without gaps and duplicates, through the failures of nodes. */
export async function* watch(
  connection: Connection,
  options: WatchOptions,
): AsyncGenerator<WatchEvent | Resync, void> {
  const { nodes } = connection;
  const cursor = new Cursor(options.after, nodes);
  using scope = new Scope(options.signal, connection.closed);

  for (let failures = 1; ; failures++) {
    const query = Object.entries({
      path: options.path,
      prefix: options.prefix,
      session: options.session,
      after: cursor.after,
    }).flatMap(([name, values = []]) =>
      [values].flat().map((value) => `${name}=${encodeURIComponent(value)}`),
    );
    const { call } = rawOperation(`GET /v1/watch?${query.join("&")}`);
    const authorization = await authorizationOf(connection, scope);
    const link = nodes.link(authorization);
    const buffer: (WatchEvent | Resync)[] = [];
    const wakeup = new Wakeup();
    using stream = new Scope(scope);
    const silent = () => nodes.fail(link, new Error(`${link.endpoint} does not respond`));
    let cancelTimer = after(SILENCE_MS, silent);
    let refusal: unknown;

    const onPush = (push: Push) => {
      if (stream.aborted) return;
      cancelTimer();
      cancelTimer = after(SILENCE_MS, silent);
      if (push.name === "open") connection.onTokenAccepted();
      const event = cursor.read(push);
      if (event === "next") nodes.leave(link);
      else if (event) buffer.push(event);
      if (event === "next" || buffer.length >= BUFFER_MAX) stream.abort();
      else if (push.name !== "open" && push.index !== null) failures = 1;
      wakeup.wake();
    };
    void link
      .send({ call, authorization, onPush }, stream)
      .then((reply) => throwIfError(reply, { call }))
      .catch((error: unknown) => {
        const isForGood = error instanceof ProblemError ? !isTemporary(error) : isClientFailure(error);
        if (isForGood && (!isProblem(error, "wrong_cluster") || failures >= nodes.count)) refusal = error;
      })
      .finally(() => {
        cancelTimer();
        if (!stream.aborted && !refusal) nodes.leave(link);
        stream.abort();
      });

    try {
      while (buffer.length > 0 || !stream.aborted) {
        for (const event of buffer.splice(0)) {
          scope.throwIfAborted();
          yield event;
        }
        await wakeup.sleep(Infinity, stream);
      }
    } finally {
      stream.abort();
    }
    if (connection.awaitsToken(refusal)) await sleep(TOKEN_PAUSE_MS, scope);
    else if (refusal) throw refusal;
    else await connection.pause(failures, scope);
  }
}
