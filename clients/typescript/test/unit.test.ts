/** Tests without a cluster. */

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { json } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { WebSocketServer } from "ws";
import { Client, LostError, UnavailableError } from "../src/index.js";
import { Hold, Lease, usableMs } from "../src/lease.js";
import { fromPayload, operation, rawOperation, toPayload } from "../src/operations.js";
import { parseEndpoints, shuffled } from "../src/platform/endpoints.js";
import { createPlatform } from "../src/platform/node.js";
import { createResolver } from "../src/platform/resolver.js";
import { mayCloseChannel } from "../src/rpc/channel.js";
import { Connection, throwIfError } from "../src/rpc/connection.js";
import { serverSentEvents } from "../src/rpc/http.js";
import { Link } from "../src/rpc/link.js";
import type { Attempt } from "../src/rpc/transport.js";
import { PLACES, Window } from "../src/rpc/window.js";
import { Session } from "../src/session.js";
import { onAbort, Scope } from "../src/signals.js";
import { after, backoffMs, fromDuration, now } from "../src/time.js";
import { Cursor } from "../src/watch.js";

const reply = (status: number, body: object) => ({ status, body, index: null, retryAfterS: 0 });

test("the members of a request go to path, query and body", () => {
  const check = operation("checkLock", { name: "a/b é", consistency: "stale", token: 7 });
  assert.equal(check.call, "POST /v1/locks/a%2Fb%20%C3%A9/check?consistency=stale");
  assert.equal(check.body, '{"token":7}');
  assert.equal(operation("listLocks", { prefix: undefined }).call, "GET /v1/locks");
  // @ts-expect-error: the name is missing
  assert.throws(() => operation("getLock", {}), /name is missing/);
});

test("reads, renewals and holds need no key", () => {
  assert.equal(operation("getLock", { name: "a" }).repeatable, true);
  assert.equal(operation("touchJob", { job: 1, token: 1 }).repeatable, true);
  assert.equal(operation("renewSession", { id: "a", session: "b", ttl: "1s" }).repeatable, true);
  assert.equal(operation("releaseLock", { name: "a", session: "b", hold: 1 }).repeatable, true);
  assert.equal(operation("releaseLock", { name: "a", session: "b", token: 1 }).repeatable, false);
});

test("the wait of an operation is found in its body or its query", () => {
  assert.equal(rawOperation("POST /v1/reserve", { wait: "1m30s" }).waitMs, 90_000);
  assert.equal(rawOperation("POST /v1/reserve?wait=250ms").waitMs, 250);
  assert.deepEqual(["PT1M30S", "1.5", "2h"].map(fromDuration), [90_000, 1500, 7_200_000]);
});

test("values are rejected if JSON would change them, or a node would close the channel", () => {
  const lossy = [
    NaN,
    new Map(),
    [new Uint8Array(1)],
    new ArrayBuffer(1),
    new Blob(["a"]),
    Promise.resolve(1),
  ];
  for (const body of [...lossy, "\ud800", { "\ud800": 1 }, 1n]) {
    assert.throws(() => operation("putJob", { tube: "a", body }), TypeError);
  }
  assert.throws(() => operation("getLock", { name: "a".repeat(9000) }), TypeError);
  assert.throws(() => toPayload({ base64: "AA==" }), TypeError);
  assert.deepEqual(fromPayload(toPayload(Buffer.from([0, 255]))), new Uint8Array([0, 255]));
});

test("endpoints", () => {
  assert.deepEqual(parseEndpoints("a:1, http://a:1/ https://b", false), ["http://a:1", "https://b"]);
  assert.deepEqual(parseEndpoints(["a:1"], true), ["https://a:1"]);
  for (const text of ["", "a:1/v1", "ftp://a", "a:b", "http://a:1"]) {
    assert.throws(() => parseEndpoints(text, true), TypeError);
  }
});

test("the margin of a lease", () => {
  assert.deepEqual([usableMs(10_000), usableMs(1500), usableMs(500)], [9000, 1300, 400]);
  assert.equal(usableMs(600_000, 5000), 595_000);
});

test("pauses double up to their limit", (t) => {
  t.mock.method(Math, "random", () => 1);
  assert.deepEqual(
    [0, 1, 5000].map((failures) => backoffMs(failures, 100, 1000)),
    [100, 200, 1000],
  );
});

test("the clock includes sleep, and never goes back", (t) => {
  const monotonicMs = performance.now();
  let wallMs = Date.now();
  t.mock.method(performance, "now", () => monotonicMs);
  t.mock.method(Date, "now", () => wallMs);
  const before = now();
  wallMs -= 3_600_000;
  assert.equal(now(), before);
  wallMs += 60_000;
  assert.equal(Math.round(now() - before), 60_000);
});

for (const noticedBy of ["token", "signal"]) {
  test(`a lease counts the time in which the machine slept: ${noticedBy}`, async (t) => {
    let wallMs = Date.now();
    t.mock.method(Date, "now", () => wallMs);
    t.mock.timers.enable({ apis: ["setTimeout"] });
    const silent = { closed: new AbortController().signal, send: () => new Promise(() => {}) };
    const lease = new Lease(silent as unknown as Connection, {
      subject: "session a",
      ttlMs: 600_000,
      sentAt: now(),
      renewal: () => operation("renewSession", { id: "a", session: "b" }),
    });
    const lock = new Hold(lease, "lock a", [1]).expose({});
    wallMs += 300_000;
    assert.equal(lock.token, 1);
    wallMs += 300_000;
    if (noticedBy === "token") assert.throws(() => lock.token, LostError);
    else t.mock.timers.tick(250);
    await new Promise(setImmediate);
    assert.ok(lock.signal.reason instanceof LostError);
  });
}

test("a timer can be longer than setTimeout allows", (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const callback = t.mock.fn();
  after(2 ** 31 + 9, callback);
  t.mock.timers.tick(2 ** 31 - 1);
  assert.equal(callback.mock.callCount(), 0);
  t.mock.timers.tick(10);
  assert.equal(callback.mock.callCount(), 1);
});

test("a signal gets one listener, and a scope follows it only until its end", () => {
  const parent = new AbortController();
  const [ended, active] = [new Scope(parent.signal), new Scope(parent.signal)];
  ended[Symbol.dispose]();
  onAbort(parent.signal, () => assert.fail("was cancelled"))();
  assert.equal(getEventListeners(parent.signal, "abort").length, 1);
  parent.abort("why");
  assert.deepEqual([ended.signal.aborted, active.signal.reason], [false, "why"]);
});

test("a watch reports lost events only if no node has them", () => {
  const cursor = new Cursor(5, { count: 2 });
  const resync = { name: "resync", data: { lost_after: 5, from: 9 }, index: 9 };
  assert.deepEqual([cursor.read(resync), cursor.after], ["next", 5]);
  assert.deepEqual([cursor.read(resync), cursor.after], [{ what: "resync", index: 9 }, 9]);
});

test("server-sent events can be split anywhere", async () => {
  const pushes = [];
  const stream = 'event: granted\ndata: {"name":"id: 3"}\n\n: alive\nid: 7\n\n';
  for await (const push of serverSentEvents(Readable.from([...stream]))) pushes.push(push);
  assert.deepEqual(pushes, [
    { name: "granted", data: { name: "id: 3" }, index: null },
    { name: "heartbeat", data: {}, index: 7 },
  ]);
});

test("each method refuses unknown options", async () => {
  await using client = new Client({ endpoints: "127.0.0.1:1" });
  const required: Record<string, unknown[]> = {
    call: ["listLocks", {}],
    request: ["GET /", undefined],
    putTasks: ["a", []],
    set: [{}],
  };
  assert.throws(() => (client as any).schedule("a", { cron: "@daily" }), /its method set/);
  for (const object of [client, client.schedule("a"), new Session(undefined as never)] as any[]) {
    for (const [name, { value }] of Object.entries(
      Object.getOwnPropertyDescriptors(Object.getPrototypeOf(object)),
    )) {
      if (!value || ["constructor", "close", "schedule"].includes(name)) continue;
      const first = required[name] ?? Array(value.length).fill("a");
      await assert.rejects(async () => object[name](...first, { typo: 1 }), /unknown option "typo"/, name);
    }
  }
});

test("the error for an option names the right one", async () => {
  await using client = new Client({ endpoints: "127.0.0.1:1" });
  await assert.rejects(client.put("a", 1, { delay: 60_000 } as never), /"delay" of put; use delayMs/);
  await assert.rejects(client.lock("a", { waitMs: "5s" } as never), /number of milliseconds/);
  await assert.rejects(client.lock("a", new AbortController()), /expected an object/);
  await assert.rejects(client.lock(42 as never), /expected a string/);
  assert.throws(() => client.worker("a", {} as never), /expected a function/);
  await assert.rejects(client.lock("a", 5000 as never), /expected an object/);
  await assert.rejects(client.call("listLocks", { prefx: "a" } as never), /"prefx".*prefix/);
  assert.throws(() => new Client({ endpoint: "a:1" } as never), /use endpoints/);
  assert.throws(() => new Client({ session: { ttl: 5 } } as never), /use ttlMs/);
  assert.throws(() => new Client("a:1" as never), /expected an object/);
});

test("without a cluster, the error names all endpoints and what to do", async () => {
  await using client = new Client({ endpoints: "127.0.0.1:1,127.0.0.1:2", timeoutMs: 100 });
  await assert.rejects(client.put("a", 1), /(1:1, .*1:2|1:2, .*1:1) .*coterie dev/);
});

test("an outage is reported once for all waiters", async (t) => {
  const onError = t.mock.fn();
  await using client = new Client({ endpoints: "127.0.0.1:1", onError });
  let attempts = 0;
  t.mock.method(client, "session", async () => {
    throw ++attempts < 4 ? new UnavailableError("down", { definite: true }) : new Error("enough");
  });
  await Promise.all(["a", "b"].map((name) => assert.rejects(client.lock(name), /enough/)));
  assert.equal(onError.mock.callCount(), 1);
});

test("a lost session does not restart the timeout", async (t) => {
  await using client = new Client({ endpoints: "127.0.0.1:1", timeoutMs: 50 });
  const { mock } = t.mock.method(client, "session", () => new Promise<Session>(() => {}));
  mock.mockImplementationOnce(() => Promise.reject(new LostError("lost")));
  await assert.rejects(client.lock("a", { waitMs: 0 }), UnavailableError);
});

test("a key has the time of its call, and a dropped outcome is not requested again", async (t) => {
  const keys: unknown[] = [];
  t.mock.method(Link.prototype, "send", async ({ key }: Attempt) => {
    keys.push(key);
    return reply(504, { code: "timeout", retryable: false, definite: false });
  });
  await using client = new Client({ endpoints: "127.0.0.1:1", timeoutMs: 29_500 });
  await assert.rejects(client.put("a", 1), { code: "timeout", definite: false });
  assert.match(keys.join(), /^~[0-9a-f]{32}\.\d+:\d+:30s$/);
});

test("clients share their slots", async (t) => {
  const keys: string[] = [];
  t.mock.method(Link.prototype, "send", async ({ key }: Attempt) => {
    if (key) keys.push(key);
    return reply(200, {});
  });
  for (const token of ["one", "two"]) {
    await using client = new Client({ endpoints: "127.0.0.1:1", token });
    await client.put("a", 1);
  }
  const [first, second] = keys.map((key) => key.split(":"));
  assert.equal(second![0], first![0]);
  assert.ok(Number(second![1]) > Number(first![1]));
});

test("a call with a slot is repeated for 15 minutes", async (t) => {
  let wallMs = Date.now();
  t.mock.method(Date, "now", () => wallMs);
  const { mock } = t.mock.method(Link.prototype, "send", async () => reply(200, {}));
  const putInOutage = async (minutes: number, definite: boolean, idempotencyKey?: string) => {
    await using client = new Client({ endpoints: "127.0.0.1:1", timeoutMs: Infinity });
    mock.mockImplementationOnce(async ({ onSent }: Attempt) => {
      onSent?.();
      wallMs += minutes * 60_000;
      return reply(503, { code: "no_leader", definite });
    });
    await client.put("a", 1, { idempotencyKey });
  };
  await putInOutage(14, false);
  await assert.rejects(putInOutage(16, false), { name: "UnavailableError", definite: false });
  await putInOutage(16, true);
  await putInOutage(16, false, "order-4711");
});

test("a lock is released at once if its delay is refused", async (t) => {
  let isReleased = false;
  t.mock.method(Link.prototype, "send", async ({ call, body, onSent }: Attempt) => {
    onSent?.();
    if (body?.includes('"after"')) return reply(429, { code: "queue_full", definite: true });
    isReleased ||= call.endsWith("/release");
    return reply(200, { id: "a", session: "b", token: 1, ttl_ms: 600_000, expires_in_ms: 600_000 });
  });
  await using client = new Client({ endpoints: "127.0.0.1:1" });
  const [lock, other] = [await client.lock("a"), await client.lock("b")];
  await assert.rejects(lock.release({ afterMs: 1000 }), { code: "queue_full" });
  assert.ok(isReleased && !other.signal.aborted);
});

test("a delay that is not confirmed is an error", async (t) => {
  t.mock.method(Link.prototype, "send", async ({ body, onSent }: Attempt) => {
    onSent?.();
    if (body?.includes('"after"')) return reply(503, { code: "no_leader", definite: false });
    return reply(200, { id: "a", session: "b", token: 1, ttl_ms: 600_000, expires_in_ms: 600_000 });
  });
  await using client = new Client({ endpoints: "127.0.0.1:1", timeoutMs: 1000, onError() {} });
  const lock = await client.lock("a");
  await assert.rejects(lock.release({ afterMs: 1000 }), { name: "UnavailableError", definite: false });
});

test("clients try their endpoints in any order", () => {
  assert.equal(new Set(Array.from({ length: 1000 }, () => shuffled(["a", "b", "c"]).join())).size, 6);
});

test("an abort at the end of a response does not end the process", async (t) => {
  const server = createServer((_, response) => response.end("bye")).listen(0, "127.0.0.1");
  await once(server, "listening");
  const [platform, stop] = [createPlatform({}), new AbortController()];
  t.after(() => (platform.close(), server.close()));
  const endpoint = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const { text } = await platform.fetch(endpoint, { method: "GET", path: "/", headers: {} }, stop.signal);
  for await (const _ of text) stop.abort();
  await new Promise(setImmediate);
});

test("a refused connection is definite over HTTP too", async () => {
  // It refuses the channel, and stops listening.
  const server = createServer((_, response) => {
    server.close();
    response.writeHead(400, { connection: "close" }).end();
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  await using client = new Client({
    endpoints: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    timeoutMs: 1000,
  });
  await assert.rejects(client.put("a", "b"), { code: "unavailable", definite: true });
  server.close();
});

test("at most a window of puts overtakes one, and a queued call can end", async () => {
  const [channel, cancel, { signal }] = [{}, new AbortController(), new AbortController()];
  const [window, put] = [new Window(() => channel), operation("putJob", { tube: "a", body: 1 })];
  const slow = await window.enter(put, Infinity, signal, 1);
  for (let count = 1; count < PLACES; count++)
    window.leave(await window.enter(put, Infinity, signal, 1), true);
  await assert.rejects(window.enter(put, 1, signal, 1), { code: "unavailable", definite: true });
  const [cancelled, last] = [cancel.signal, signal].map((each) => window.enter(put, Infinity, each, 1));
  cancel.abort();
  await assert.rejects(cancelled!, { name: "AbortError" });
  window.leave(slow, true);
  await last;
});

/** Start a node without a channel. It refuses the first put request with `problem`, and records the keys and bodies of all. */
async function recordingNode(t: TestContext, problem?: object) {
  const requests: { key: unknown; bodies: unknown[] }[] = [];
  const server = createServer(async (request, response) => {
    if (request.method !== "POST") return void response.writeHead(404).end();
    const { jobs, body } = (await json(request)) as { jobs?: { body: unknown }[]; body: unknown };
    requests.push({
      key: request.headers["idempotency-key"],
      bodies: jobs?.map((job) => job.body) ?? [body],
    });
    if (problem && requests.length === 1) return void response.writeHead(503).end(JSON.stringify(problem));
    response.end(JSON.stringify(jobs ? { answers: jobs.map(() => ({ status: 201, body: {} })) } : {}));
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const client = new Client({
    endpoints: `127.0.0.1:${(server.address() as AddressInfo).port}`,
    timeoutMs: 600_000,
  });
  t.after(() => client.close().finally(() => server.close()));
  return { client, requests };
}

test("puts share a request, except for those with their own key, token or timeout", async (t) => {
  const { client, requests } = await recordingNode(t);
  const { signal } = new AbortController();
  const options = [
    {},
    { signal },
    { idempotencyKey: "k" },
    {},
    { token: "t" },
    { timeoutMs: 60_000 },
    {},
    {},
  ];
  await Promise.all(options.map((each, at) => client.put("a", at, each)));
  assert.deepEqual(
    requests.map(({ bodies }) => bodies),
    [[0, 1], [2], [3], [4], [5], [6, 7]],
  );
});

for (const definite of [true, false]) {
  test(`a cancelled put leaves its request only after a definite failure: ${definite}`, async (t) => {
    const { client, requests } = await recordingNode(t, { code: "no_leader", retryable: true, definite });
    const cancel = new AbortController();
    const pause = Connection.prototype.pause;
    t.mock.method(
      Connection.prototype,
      "pause",
      function (this: Connection, ...given: Parameters<typeof pause>) {
        cancel.abort();
        return pause.apply(this, given);
      },
    );
    const puts = [client.put("a", 0, { signal: cancel.signal }), client.put("a", 1), client.put("a", 2)];
    assert.deepEqual(
      (await Promise.allSettled(puts)).map(({ status }) => status),
      ["rejected", "fulfilled", "fulfilled"],
    );
    const [first, second] = requests;
    assert.deepEqual(
      [second!.bodies, second!.key === first!.key],
      definite ? [[1, 2], false] : [[0, 1, 2], true],
    );
  });
}

test("only the depth of JSON keeps it off a channel, and not the number of its brackets", () => {
  const texts = [JSON.stringify(Array(900).fill({ text: '\\"[' })), `${"[".repeat(500)}${"]".repeat(500)}`];
  assert.deepEqual(texts.map(mayCloseChannel), [false, true]);
});

test("a lookup outlives its attempt, and its result outlives DNS", async () => {
  const responses: ((fails: boolean) => void)[] = [];
  const { lookup } = createResolver(
    new AbortController().signal,
    () =>
      new Promise((resolve, reject) =>
        responses.push((fails) =>
          fails ? reject(new Error("EAI_AGAIN")) : resolve([{ address: "10.0.0.1", family: 4 }]),
        ),
      ),
  );
  const find = () =>
    new Promise((done) => lookup("n1.example", {}, (error, address) => done(error?.message ?? address)));
  assert.match(String(await find()), /^DNS: cannot resolve n1.example: no response/);
  for (const fails of [false, true]) {
    assert.equal(responses.length, 1);
    responses.pop()!(fails);
    await new Promise(setImmediate);
    // The lookup that this starts does not end.
    assert.equal(await find(), "10.0.0.1");
  }
});

test("a new client connects once to each endpoint, and keeps one connection", async (t) => {
  // The comparison of clusters must not time out.
  t.mock.method(Scope.prototype, "abortAfter", function (this: Scope) {
    return this;
  });
  let connections = 0;
  let kept = 0;
  const endpoints = [];
  while (endpoints.length < 3) {
    const server = createServer((request, response) => {
      if (request.headers.connection !== "close") kept++;
      response.setHeader("coterie-cluster", "id").end("{}");
    });
    new WebSocketServer({ server }).on("connection", (socket) =>
      socket.on("message", () => socket.send("[[1, 200, {}, 1, {}]]")),
    );
    await once(server.on("connection", () => connections++).listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());
    endpoints.push(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  }
  await using client = new Client({ endpoints });
  await client.call("getLock", { name: "a" });
  assert.deepEqual({ connections, kept }, { connections: 3, kept: 1 });
});

test("callers that give up before an attempt times out still leave a silent node", async (t) => {
  const [endpoints, asked] = [[] as string[], new Set<unknown>()];
  while (endpoints.length < 2) {
    const server = createServer((_, response) => response.setHeader("coterie-cluster", "id").end("{}"));
    new WebSocketServer({ server }).on("connection", (socket) =>
      socket.on("message", () => asked.add(server)),
    );
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close());
    endpoints.push(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  }
  // An attempt has half of this time.
  await using client = new Client({ endpoints, timeoutMs: 1000 });
  for (let calls = 0; calls < 100 && asked.size < 2; calls++)
    await assert.rejects(client.call("getLock", { name: "a" }, { signal: AbortSignal.timeout(100) }));
  assert.equal(asked.size, 2);
});

test("only a changed path is blamed on a proxy", () => {
  const advice = /^the node does not have the operation getTube; .*upgrade the nodes$/;
  for (const [problem, message] of [
    [{ code: "bad_request", detail: "call: expected an operationId of" }, advice],
    [{ code: "not_found", detail: "a proxy" }, advice],
    [{ code: "not_found", detail: "a proxy", instance: "/v1/tubes/a/b" }, /^a proxy$/],
    [{ code: "bad_request", detail: "ttl: is too short" }, /^ttl: is too short$/],
  ] as const) {
    const refusal = reply(404, { ...problem, definite: true });
    assert.throws(() => throwIfError(refusal, operation("getTube", { tube: "a/b" })), { message });
  }
});
