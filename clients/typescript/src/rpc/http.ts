import type { Platform } from "../platform/types.js";
import type { Scope } from "../signals.js";
import type { KnownCluster } from "./cluster.js";
import type { Attempt, Push, Reply, Transport } from "./transport.js";

/** Plain HTTP, for proxies and nodes that refuse the channel. It has no pushes for sessions. */
export class Http implements Transport {
  readonly #platform: Platform;
  readonly #endpoint: string;
  readonly #cluster: KnownCluster;

  constructor(platform: Platform, endpoint: string, cluster: KnownCluster) {
    this.#platform = platform;
    this.#endpoint = endpoint;
    this.#cluster = cluster;
  }

  async send({ call, body, key, authorization, onSent, onPush }: Attempt, { signal }: Scope): Promise<Reply> {
    const [method = "", path = ""] = call.split(" ");
    const headers = {
      ...this.#cluster.headers(),
      ...(body && { "content-type": "application/json" }),
      ...(key && { "idempotency-key": key }),
      ...(authorization && { authorization }),
    };
    const { status, header, text } = await this.#platform.fetch(
      this.#endpoint,
      { method, path, headers, body, onSent },
      signal,
    );
    this.#cluster.accepts(header("coterie-cluster"));
    let json = "";
    if (onPush && status === 200) for await (const push of serverSentEvents(text)) onPush(push);
    else for await (const chunk of text) json += chunk;
    const index = Number(header("coterie-index")) || null;
    return {
      status,
      body: json ? JSON.parse(json) : null,
      index,
      retryAfterS: Number(header("retry-after")) || 0,
    };
  }
}

/** Parse the stream of a watch into the pushes that a channel would send. */
export async function* serverSentEvents(text: AsyncIterable<string>): AsyncGenerator<Push> {
  let rest = "";
  for await (const chunk of text) {
    const events = (rest + chunk).split("\n\n");
    rest = events.pop() ?? "";
    for (const event of events) {
      const field = (name: string) => new RegExp(`(?:^|\n)${name}: ?([^\n]*)`).exec(event)?.[1];
      const id = field("id");
      yield {
        name: field("event") ?? "heartbeat",
        data: JSON.parse(field("data") ?? "{}"),
        index: id ? Number(id) : null,
      };
    }
  }
}
