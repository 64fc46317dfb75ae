import { CoterieError } from "../errors.js";
import { urlOf } from "../platform/endpoints.js";
import type { Platform } from "../platform/types.js";
import { Scope } from "../signals.js";
import { now } from "../time.js";

/** Endpoints have this time to name their cluster. */
const COMPARISON_MS = 500;
/**
 * A name often has addresses that this machine cannot reach, such as those of IPv6. So after one address has responded,
 * the others get only as much time again, and at least this.
 */
const OTHER_ADDRESSES_MS = 50;

/** Keeps a client with the first cluster that it has seen. Two clusters would grant the same lock twice. */
export class KnownCluster {
  #id?: string;

  /** True once a node has named its cluster. */
  get isKnown(): boolean {
    return this.#id !== undefined;
  }

  /** The headers with which nodes of other clusters refuse a request. */
  headers(): Record<string, string> {
    return this.#id ? { "coterie-cluster": this.#id } : {};
  }

  /** Note the id in a response, and return whether it may be the known cluster. */
  accepts(id: string | undefined): boolean {
    this.#id ??= id;
    return id === undefined || id === this.#id;
  }

  /** Throw if the endpoints belong to different clusters. Return the first that has responded. */
  async compare(platform: Platform, endpoints: readonly string[], signal: AbortSignal): Promise<string> {
    if (endpoints.length === 1) return endpoints[0]!;
    using scope = new Scope(signal).abortAfter(COMPARISON_MS);
    const scopes = new Map(platform.endpoints.map((url) => [url, new Scope(scope)]));
    const responded = new Set<string>();
    const began = now();
    const results = await Promise.allSettled(
      endpoints.map(async (endpoint, index) => {
        const url = urlOf(endpoint);
        // The channel reuses the connection to the first endpoint.
        const headers: Record<string, string> = index === 0 ? {} : { connection: "close" };
        const response = await platform.fetch(
          endpoint,
          { method: "GET", path: "/livez", headers },
          scopes.get(url)!.signal,
        );
        for await (const _ of response.text);
        const id = response.header("coterie-cluster");
        if (id && !responded.has(url)) {
          responded.add(url);
          scopes.get(url)!.abortAfter(Math.max(OTHER_ADDRESSES_MS, now() - began));
        }
        return { endpoint, id };
      }),
    );
    // Cancel their timers.
    for (const each of scopes.values()) each[Symbol.dispose]();
    const found = results.flatMap((each) => (each.status === "fulfilled" && each.value.id ? each.value : []));
    if (new Set(found.map(({ id }) => id)).size > 1) {
      const list = found.map(({ endpoint, id }) => `${id} at ${endpoint}`).join(", ");
      const message = `the endpoints belong to different clusters: ${list}; use the endpoints of one cluster`;
      throw new CoterieError(message, { code: "wrong_cluster", definite: true, retryable: false });
    }
    this.accepts(found[0]?.id);
    return found[0]?.endpoint ?? endpoints[0]!;
  }
}
