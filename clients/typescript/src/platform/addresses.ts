import { isIP } from "node:net";
import { settled } from "../signals.js";
import { addressOf, atAddress, urlOf } from "./endpoints.js";
import { FRESH_MS, LOOKUP_MS, type Resolver } from "./resolver.js";
import type { Addresses } from "./types.js";

/** Make each address of a name an endpoint. A name with one address, or without a known one, stays one endpoint. */
export function createAddresses(
  urls: readonly string[],
  resolver: Resolver,
  inOrder: (endpoints: string[]) => string[],
): Addresses {
  return {
    async prefetch() {
      const names = urls.map(hostOf).filter((host) => !isIP(host));
      const lookups = Promise.all(names.map((name) => resolver.prefetch(name)));
      // With several URLs, another one may be usable.
      await settled(lookups, urls.length > 1 ? FRESH_MS : LOOKUP_MS);
    },
    endpoints: () =>
      urls.flatMap((url) => {
        const found = resolver.lastAddresses(hostOf(url));
        return found.length > 1 ? inOrder(found.map((address) => atAddress(url, address))) : url;
      }),
    refresh(endpoint) {
      if (addressOf(endpoint)) resolver.refresh(hostOf(urlOf(endpoint)));
    },
  };
}

/**
 * Return how Node.js connects to an endpoint. An agent chooses a connection by the host in the URL, so that host has to
 * be the address. The header `host` and TLS get the name.
 */
export function routeTo(endpoint: string): { url: string; headers?: { host: string }; servername?: string } {
  const address = addressOf(endpoint);
  if (address === undefined) return { url: endpoint };
  const url = new URL(urlOf(endpoint));
  const { host, hostname } = url;
  url.hostname = address.includes(":") ? `[${address}]` : address;
  return { url: url.origin, headers: { host }, servername: hostname };
}

function hostOf(url: string): string {
  return new URL(url).hostname.replace(/^\[|\]$/g, "");
}
