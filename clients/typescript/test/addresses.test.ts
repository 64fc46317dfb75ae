/** Each address of a name is an endpoint. */

import assert from "node:assert/strict";
import { Readable } from "node:stream";
import { test, type TestContext } from "node:test";
import { createAddresses, routeTo } from "../src/platform/addresses.js";
import { addressOf } from "../src/platform/endpoints.js";
import { createPlatform } from "../src/platform/node.js";
import { createResolver } from "../src/platform/resolver.js";
import type { Platform } from "../src/platform/types.js";
import { KnownCluster } from "../src/rpc/cluster.js";
import { Endpoints } from "../src/rpc/endpoints.js";
import { abortable, Scope } from "../src/signals.js";

const URL = "http://coterie.example:1";

/** Return a platform whose URL has these addresses. Those without a cluster do not respond. */
function platformOf(t: TestContext, clusters: Record<string, string | undefined>): Platform {
  const found = Object.keys(clusters).map((address) => ({ address, family: address.includes(":") ? 6 : 4 }));
  const resolver = createResolver(t.signal, () => Promise.resolve(found));
  return {
    ...createPlatform({ endpoints: URL }),
    addresses: createAddresses([URL], resolver, (all) => all),
    fetch(endpoint, _, signal) {
      const id = clusters[addressOf(endpoint)!];
      if (id) return Promise.resolve({ status: 200, header: () => id, text: Readable.from(["{}"]) });
      return abortable(new Promise<never>(() => {}), signal);
    },
  };
}

async function compare(t: TestContext, clusters: Record<string, string | undefined>): Promise<string> {
  const platform = platformOf(t, clusters);
  return new KnownCluster().compare(platform, await new Endpoints(platform).resolve(), t.signal);
}

test("a first write does not wait for unreachable addresses", async (t) => {
  // The first time limit, which is that of the whole comparison, never ends.
  t.mock.method(Scope.prototype, "abortAfter").mock.mockImplementationOnce(function (this: Scope) {
    return this;
  });
  const clusters = { "fd00::1": undefined, "fd00::2": undefined, "10.0.0.1": "one" };
  assert.equal(await compare(t, clusters), `${URL} (10.0.0.1)`);
});

test("two clusters with one name get no write", async (t) => {
  const message = /two at http:\/\/coterie.example:1 \(10.0.0.2\)/;
  await assert.rejects(compare(t, { "10.0.0.1": "one", "10.0.0.2": "two" }), { message });
});

test("the family that has worked comes first", async (t) => {
  const endpoints = new Endpoints(platformOf(t, { "10.0.0.1": "", "fd00::1": "", "10.0.0.2": "" }));
  let endpoint = (await endpoints.resolve())[0]!;
  const order = [true, false, false].map((hasWorked) => (endpoint = endpoints.after(endpoint, hasWorked)));
  assert.deepEqual(order.map(addressOf), ["10.0.0.2", "10.0.0.1", "fd00::1"]);
});

test("an IPv6 address gets the connection, and its name gets TLS and the header", () => {
  assert.deepEqual(routeTo("https://coterie.example (fd00::1)"), {
    url: "https://[fd00::1]",
    headers: { host: "coterie.example" },
    servername: "coterie.example",
  });
});
