import dns, { type LookupAddress } from "node:dns";
import type { LookupFunction } from "node:net";

/** How long an attempt waits for the first addresses of a host. */
export const LOOKUP_MS = 1000;
/** How long the attempt that starts a lookup waits if there are earlier addresses. A node may have moved. */
export const FRESH_MS = 100;
/** The time between two lookups of a host, so that a failover finds its present address. */
const REFRESH_MS = 10_000;
/** The pause after one of these lookups has failed. */
const FAILED_MS = 60_000;

interface Resolved {
  addresses: LookupAddress[];
  error?: Error;
  running?: Promise<void>;
  /** No connection has used the result of the first lookup. */
  isPrefetched?: boolean;
}

export interface Resolver {
  /** For sockets. */
  lookup: LookupFunction;
  /** Look up a host that has no known address. Its first connection then needs no second lookup. */
  prefetch(host: string): Promise<void>;
  /** Start a lookup unless one is in progress. */
  refresh(host: string): void;
  /** Return the known addresses of a host, without a lookup. */
  lastAddresses(host: string): string[];
}

/**
 * Return a resolver that keeps the last addresses of each host.
 *
 * If the first name server is dead, every lookup takes 5 s, and a failover could cost a session. So a lookup outlives
 * the attempt that has started it, and attempts use the last addresses meanwhile.
 */
export function createResolver(
  closed: AbortSignal,
  lookUp = (host: string) => dns.promises.lookup(host, { all: true }),
): Resolver {
  const hosts = new Map<string, Resolved>();

  function refresh(known: Resolved, host: string): Promise<void> {
    return (known.running ??= lookUp(host)
      .then(
        (addresses) => void Object.assign(known, { addresses, error: undefined }),
        (error: Error) => void (known.error = error),
      )
      .finally(() => delete known.running));
  }

  /** Look up one host after the other, with pauses: a lookup keeps the process alive, and delays those of the program. */
  function keepCurrent(turn: number, pauseMs: number): void {
    setTimeout(async () => {
      if (closed.aborted) return;
      const [host, known] = [...hosts][turn % hosts.size]!;
      await refresh(known, host);
      keepCurrent(turn + 1, known.error ? FAILED_MS : REFRESH_MS / hosts.size);
    }, pauseMs).unref();
  }

  function entryOf(host: string): Resolved {
    const known = hosts.get(host) ?? { addresses: [] };
    if (hosts.size === 0) keepCurrent(0, REFRESH_MS);
    hosts.set(host, known);
    return known;
  }

  async function resolve(host: string): Promise<LookupAddress[]> {
    const known = entryOf(host);
    const isFresh = known.isPrefetched && known.addresses.length > 0;
    known.isPrefetched = false;
    if (isFresh) return known.addresses;
    const waitMs = known.addresses.length === 0 ? LOOKUP_MS : known.running ? 0 : FRESH_MS;
    const running = refresh(known, host);
    await new Promise((done) => {
      const timer = setTimeout(done, waitMs);
      void running.then(done).then(() => clearTimeout(timer));
    });
    if (known.addresses.length > 0) return known.addresses;
    const why = known.error?.message ?? "no response yet; check the name servers in resolv.conf";
    throw new Error(`DNS: cannot resolve ${host}: ${why}`, { cause: known.error });
  }

  const lookup: LookupFunction = (host, { all }, callback) =>
    void resolve(host).then(
      (found) => (all ? callback(null, found) : callback(null, found[0]!.address, found[0]!.family)),
      (error: Error) => callback(error, ""),
    );

  return {
    lookup,
    async prefetch(host) {
      const known = entryOf(host);
      if (known.addresses.length > 0) return;
      known.isPrefetched = true;
      await refresh(known, host);
    },
    refresh: (host) => void refresh(entryOf(host), host),
    lastAddresses: (host) => [...new Set(hosts.get(host)?.addresses.map(({ address }) => address))],
  };
}
