/** What the conformance suite does not cover. These tests use the cluster of the environment variables. */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { format } from "node:util";
import { WebSocket } from "ws";
import { Client, ClosedError, type Held, isLost, isProblem, type Job, LostError } from "@coterie/client";

process.on("warning", (warning) => assert.fail(warning));

/** The machine may be busy. */
const patient = { timeoutMs: 120_000, session: { ttlMs: 600_000 } };

const rootToken = () => readFileSync(process.env.COTERIE_ACCESS_TOKEN_FILE!, "utf8");

async function until(condition: () => Promise<boolean>): Promise<void> {
  while (!(await condition())) await setTimeout(20);
}

async function lost({ signal }: Held): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

test("more calls than fit into a channel, with one signal", async () => {
  await using client = new Client(patient);
  const { signal } = new AbortController();
  await Promise.all(Array.from({ length: 1200 }, (_, at) => client.put("many", at, { signal })));
  assert.equal((await client.call("getTube", { tube: "many" })).ready, 1200);
});

test("a body that is too large fails only its own call", async () => {
  await using client = new Client(patient);
  const [large, small] = [client.put("large", "a".repeat(1_200_000)), client.put("large", "a")];
  await assert.rejects(large, (error) => isProblem(error, "too_large"));
  await small;
});

test("a body that is nested too deeply is refused, and does not close the channel", async () => {
  await using client = new Client(patient);
  const body: unknown = JSON.parse("[".repeat(1500) + "]".repeat(1500));
  await assert.rejects(client.put("deep", body), (error) => isProblem(error, "bad_request"));
});

test("a schedule changes only the settings that are named", async () => {
  await using client = new Client(patient);
  const schedule = client.schedule("a/b");
  const [body, start] = [{ to: ["ann", { cc: null }] }, new Date("2100-01-01")];
  const retry = { maxFailures: 3, delayMs: 2000 };
  await schedule.set({ everyMs: 60_000, start, jitterMs: 5000, tube: "due", body, ttrMs: 9000, retry });
  await schedule.pause();
  assert.equal((await schedule.set({ jitterMs: null, ttrMs: null })).paused, true);
  await schedule.resume();
  const { paused, start_ms, jitter_ms, job } = await schedule.show();
  assert.deepEqual(
    [paused, start_ms, jitter_ms, job.ttr_ms, job.retry?.delay_ms],
    [false, start.getTime(), 0, 60_000, 2000],
  );
  const ran = await schedule.run();
  assert.deepEqual((await client.call("getJob", { job: ran.job! })).body, body);
  await assert.rejects(schedule.set({ every: "1h" } as object), /use everyMs/);
  await schedule.delete();
  await assert.rejects(schedule.pause(), (error) => isProblem(error, "schedule_not_found"));
});

test("readers in one session have their own grants, and do not pass a writer", async () => {
  await using client = new Client(patient);
  await using other = new Client(patient);
  const read = () => client.lock("readers", { shared: true, waitMs: 0 });
  const [first, second] = await Promise.all([read(), read()]);
  assert.notEqual(first.token, second.token);
  const writer = other.lock("readers");
  await until(async () => (await client.call("getLock", { name: "readers" })).queue_length === 1);
  await assert.rejects(read(), (error) => isProblem(error, "lock_held"));
  await first.release();
  assert.equal((await client.call("getLock", { name: "readers" })).holders[0]?.token, second.token);
  await second.release();
  await (await writer).release();
});

test("a revocation ends only its own grant", async () => {
  await using client = new Client(patient);
  const [revoked, kept] = [await client.lock("revoked"), await client.lock("kept")];
  await client.call("revokeLock", { name: "revoked" });
  await lost(revoked);
  assert.throws(() => revoked.token, LostError);
  await assert.rejects(revoked.release(), LostError);
  assert.equal((await client.call("checkLock", { name: "kept", token: kept.token })).valid, true);
  await kept.release();
});

test("a grant is lost when the machine has slept for its TTL", async (t) => {
  await using client = new Client(patient);
  const lock = await client.lock("sleep");
  const wallClock = Date.now;
  t.mock.method(Date, "now", () => wallClock() + 600_000);
  assert.throws(() => lock.token, LostError);
  assert.equal(lock.signal.aborted, true);
  await assert.rejects(lock.release(), LostError);
});

test("the end of a block reports a loss that no timer has noticed", async (t) => {
  await using client = new Client(patient);
  const wallClock = Date.now;
  let blockedMs = 0;
  t.mock.method(Date, "now", () => wallClock() + blockedMs);
  const block = async (acquire: () => Promise<AsyncDisposable>, error?: Error) => {
    await using _held = await acquire();
    blockedMs += 600_000;
    if (error) throw error;
  };
  await assert.rejects(
    block(() => client.lock("blocked")),
    LostError,
  );
  await assert.rejects(
    block(() => client.session()),
    LostError,
  );
  await assert.rejects(
    block(() => client.lock("blocked"), new Error("no")),
    isLost,
  );
});

test("a ticket is issued once in a session, and withdrawn after a cancel", async () => {
  await using client = new Client(patient);
  await using session = await client.session(patient.session);
  const first = await session.issue("issued", "a");
  await assert.rejects(session.issue("issued", "a"), /already issued/);
  await first.release();

  const cancel = new AbortController();
  const { applied: after } = await client.call("getCluster", {});
  const cancelled = session.issue("issued", "a", null, { signal: cancel.signal });
  setImmediate(() => cancel.abort());
  await assert.rejects(cancelled, { name: "AbortError" });
  for await (const { what } of client.watch({ path: "/resources/issued", after }))
    if (what === "removed") break;
});

test("a job is given up after maxFailures, with its last error", async () => {
  const errors: Error[] = [];
  await using client = new Client({ ...patient, onError: (error) => errors.push(error) });
  const { job } = await client.put("failing", "a", { retry: { maxFailures: 2, delayMs: 1, delayMaxMs: 1 } });
  const fail = ({ attempt }: Job) => Promise.reject(new RangeError(`attempt ${attempt} \ud800`));
  client.worker("failing", fail);
  await until(async () => (await client.call("getJob", { job })).state === "failed");
  const { last_error: error } = await client.call("getJob", { job });
  assert.deepEqual([error?.type, error?.message], ["RangeError", "attempt 2 \ufffd"]);
  assert.match((await client.call("getJob", { job })).traceback ?? "", /cluster\.test/);
  const messages = errors.filter(({ cause }) => cause instanceof RangeError).map(({ message }) => message);
  assert.match(messages.join("\n"), /^job .* is retrying: .*\njob .* has failed: .*$/);
});

test("retry and purge change only the selected jobs", async () => {
  await using client = new Client(patient);
  const [tube, delayMs] = ["selected", 3_600_000];
  const { job } = await client.put(tube, "x", { name: "remind", delayMs });
  // They need two pages of ids.
  await client.putMany(tube, Array(5100).fill("x"), { delayMs });
  await assert.rejects(client.purgeJobs({ tube, id: "" }), (error) => isProblem(error, "bad_request"));
  await assert.rejects(client.purgeJobs({ tube, key: undefined } as { tube: string }), /key is undefined/);
  await assert.rejects(
    client.call("purgeTube", { tube, ids: undefined } as { tube: string }),
    /ids is undefined/,
  );
  assert.equal((await client.call("purgeTube", { tube, ids: [] })).purged, 0);
  assert.equal(await client.retryJobs({ tube }), 0);
  assert.equal(await client.retryJobs({ tube, id: String(job) }), 1);
  assert.equal(await client.purgeJobs({ tube, name: "" }), 5100);
});

test("a body in the error of a handler forges no line in the log", async (t) => {
  for (const body of ["a\nforged", "\x1b[2J\x9b2J\r\nforged"]) {
    const printed = new Promise<string>((resolve) => {
      t.mock.method(console, "warn", (value: unknown) => resolve(format(value)));
    });
    await using client = new Client(patient);
    const tube = `forged-${body.length}`;
    await client.put(tube, body);
    client.worker(tube, async (job) => {
      throw new Error(`unknown customer ${job.body}`);
    });
    assert.match(await printed, /\n +forged/);
    assert.doesNotMatch(await printed, /[\x1b\x9b\r]|^forged/m);
  }
});

test("a retry reports the job that has the key of a failed one", async () => {
  const reported: string[] = [];
  await using client = new Client({ ...patient, onError: (error) => reported.push(error.message) });
  const { job } = await client.put("taken", "old", { key: "order" });
  await client.call("failJob", { job, force: true });
  const other = await client.put("taken", "new", { key: "order" });
  assert.equal(await client.retryJobs({ tube: "taken" }), 0);
  assert.deepEqual(reported, [`job ${job} of "taken" stays failed: job ${other.job} has its key`]);
});

test("a kept job has the return value, unless that cannot be stored", async () => {
  await using client = new Client({ ...patient, onError() {} });
  const results = [{ sum: 3 }, 1n, NaN, "x".repeat(20_000), "x".repeat(2_000_000)];
  client.worker<number>("results", ({ body }) => results[body]);
  for (const at of results.keys()) {
    const { job } = await client.put("results", at, { keepMs: 60_000, group: "a" });
    const { state, attempts, result } = await client.call("getJob", { job, wait: "30s" });
    assert.deepEqual([state, attempts, result], ["done", 1, at === 0 ? results[0] : null]);
  }
});

test("a task is given up after maxFailures", async () => {
  await using client = new Client({ ...patient, onError() {} });
  await client.putTasks("failing", [{ id: "a" }]);
  client.runner("failing", () => Promise.reject("no"), { maxFailures: 2, retryMs: 1 });
  const read = () => client.call("getTask", { pool: "failing", task: "a" });
  await until(async () => (await read()).state === "failed");
  assert.equal((await read()).failures, 2);
});

test("an error of the leader ends its election", async () => {
  await using client = new Client({ ...patient, onError() {} });
  await assert.rejects(client.election("failing", () => Promise.reject(new Error("no"))).done, /no/);
  assert.deepEqual(await client.observe("failing").next(), { value: null, done: false });
});

test("the token can be replaced, and a worker without its right fails", async () => {
  await using root = new Client(patient);
  await root.call("setRole", { role: "app", rights: ["use locks/app/"] });
  const digest = createHash("sha256").update("secret").digest("hex");
  await root.call("setToken", { id: "app", principal: "app", roles: ["app"], digest });
  let token = "ct_app_wrong";
  await using client = new Client({ ...patient, token: async () => token, onError() {} });
  await assert.rejects(client.lock("app/a"), { code: "access_token_invalid", definite: true });
  token = "ct_app_secret";
  await using _lock = await client.lock("app/a");
  await assert.rejects(client.worker("other", () => {}).done, { code: "forbidden" });
});

test("a worker continues after an outage of the source of its token", async () => {
  let failuresLeft = 0;
  async function token(): Promise<string> {
    if (failuresLeft-- > 0) throw new Error("the vault is down");
    return rootToken();
  }
  await using client = new Client({ ...patient, token, onError() {} });
  await using other = new Client(patient);
  for (const body of ["first", "second"]) await other.put("vault", body);
  const bodies: unknown[] = [];
  const worker = client.worker("vault", (job) => {
    if (bodies.push(job.body) === 1) failuresLeft = 4;
  });
  await Promise.race([worker.done, until(async () => bodies.length === 2)]);
  await worker.stop();
  await worker.done;
  assert.deepEqual(bodies, ["first", "second"]);
});

const tokenFailures: Record<string, () => Promise<never>> = {
  throws: () => Promise.reject(new Error("the vault is down")),
  "throws no Error": () => Promise.reject({ status: 503 }),
  hangs: () => new Promise(() => {}),
};
for (const [what, fail] of Object.entries(tokenFailures)) {
  test(`a release and a watch outlast a token function that ${what}`, { timeout: 120_000 }, async () => {
    let failuresLeft = 0;
    const token = () => (failuresLeft-- > 0 ? fail() : rootToken());
    await using client = new Client({ ...patient, timeoutMs: 5000, token, onError() {} });
    const name = `vault-${what.replaceAll(" ", "-")}`;
    await using kept = await client.lock(`${name}-kept`);
    const held = await client.lock(name);
    const { applied: after } = await client.call("getCluster", {});
    failuresLeft = 2;
    const released = held.release();
    for await (const event of client.watch({ path: `/locks/${name}`, after })) {
      if (event.what === "released") break;
    }
    await released;
    assert.equal(kept.signal.aborted, false);
  });
}

test("a release keeps its delay through a failure of the token function", async () => {
  let failuresLeft = 0;
  const token = () => (failuresLeft-- > 0 ? assert.fail("the vault is down") : rootToken());
  await using client = new Client({ ...patient, token, onError() {} });
  const held = await client.lock("vault-delay");
  failuresLeft = 1;
  await held.release({ afterMs: 600_000 });
  await assert.rejects(client.lock("vault-delay", { waitMs: 0 }), { code: "lock_held" });
});

test("the token file may be missing while it is replaced", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "coterie-"));
  const [file, environment] = [join(folder, "token"), process.env];
  t.after(() => {
    process.env = environment;
    rmSync(folder, { recursive: true });
  });
  process.env = { ...environment, COTERIE_ACCESS_TOKEN: "", COTERIE_ACCESS_TOKEN_FILE: file };
  await using client = new Client(patient);
  await assert.rejects(client.call("listLocks", {}), { code: "ENOENT" });
  copyFileSync(environment.COTERIE_ACCESS_TOKEN_FILE!, file);
  await client.call("listLocks", {});
  rmSync(file);
  await client.call("listLocks", {});
});

test("close ends everything that waits", async () => {
  const client = new Client(patient);
  const lock = await client.lock("closed");
  const waits = [client.lock("closed"), client.watch({ path: "/locks/none" }).next()];
  const ended = waits.map((wait) => assert.rejects(wait, ClosedError));
  const services = [client.worker("idle", lost), client.runner("idle", lost), client.election("idle", lost)];
  await until(async () => (await client.call("getLock", { name: "election/idle" })).holders.length === 1);
  await client.close();
  await Promise.all([...ended, ...services.map(({ done }) => done)]);
  assert.throws(() => lock.token, LostError);
  await assert.rejects(client.lock("closed"), ClosedError);
});

test("the release of a part is refused, and releases nothing", async () => {
  await using client = new Client(patient);
  await client.call("setSemaphore", { name: "parts", limit: 3 });
  for (const ticket of "ab") await client.call("issueTicket", { name: "parts", ticket });
  await using units = await client.semaphore("parts", { units: 3 });
  await using claim = await client.claim("parts", { count: 2 });
  for (const grant of [units, claim]) {
    for (const part of [1, "a", { units: 1 }])
      await assert.rejects((grant as any).release(part), /release takes no arguments/);
    assert.ok(!grant.signal.aborted);
  }
});

test("the reason of a cancellation is not a refusal", async () => {
  await using client = new Client(patient);
  await using holder = await client.lock("reason");
  const waiters = async () => (await client.call("getLock", { name: "reason" })).queue_length;
  const closed = await client.session();
  await closed.close();
  for (const refused of [
    () => client.lock("reason", { waitMs: 0 }),
    () => client.call("renewSession", { id: closed.id, session: closed.secret }),
  ]) {
    const group = new AbortController();
    const waiting = assert.rejects(client.lock("reason", { signal: group.signal }));
    await until(async () => (await waiters()) === 1);
    await refused().catch((error) => group.abort(error));
    await waiting;
    assert.ok(!holder.signal.aborted);
    await until(async () => (await waiters()) === 0);
  }
});

test("a release with afterMs outlasts the session", async () => {
  await using client = new Client(patient);
  {
    await using session = await client.session(patient.session);
    await using lock = await session.lock("after");
    for (const afterMs of [NaN, 31 * 86_400_000]) await assert.rejects(lock.release({ afterMs }), RangeError);
    await assert.rejects(lock.release({ after: "1h" } as never), /use afterMs/);
    await lock.release({ afterMs: 3_600_000 });
  }
  await assert.rejects(client.lock("after", { waitMs: 0 }), { code: "lock_held" });
});

test("a negative delay means now", async () => {
  await using client = new Client(patient);
  assert.equal((await client.put("negative", "a", { delayMs: -5000 })).state, "ready");
  await (await client.lock("negative")).release({ afterMs: -5000 });
  await using _lock = await client.lock("negative", { waitMs: 0 });
});

test("a failure in the client is not blamed on a node", { timeout: 20_000 }, async (t) => {
  await using client = new Client(patient);
  const cause = new TypeError("b.mask is not a function");
  t.mock.method(WebSocket.prototype, "send", () => assert.fail(cause));
  await assert.rejects(client.lock("broken"), { code: "client_failed", cause });
  await assert.rejects(client.watch().next(), { code: "client_failed", cause });
  assert.throws(() => new Client({ tls: { cert: "x", key: "x" } }), /invalid tls/);
});

test("a worker refuses an invalid prefetch", async () => {
  await using client = new Client(patient);
  for (const prefetch of [-1, 0.5, 101])
    assert.throws(() => client.worker("a", () => {}, { prefetch }), /invalid prefetch: .*; use 0 to 100/);
});

test("the traceback of a job has the causes of its error", { timeout: 20_000 }, async () => {
  await using client = new Client({ ...patient, onError() {} });
  const { job } = await client.put("causes", "a");
  const error = new Error("fetch failed", { cause: new AggregateError([new Error("ECONNREFUSED")]) });
  client.worker("causes", () => Promise.reject(error));
  await until(async () => (await client.call("getJob", { job })).failures > 0);
  assert.match((await client.call("getJob", { job })).traceback ?? "", /fetch failed.*ECONNREFUSED/s);
});

test("a service that has failed ends the process, unless the program handles that", () => {
  for (const start of ["worker", "runner", "election"]) {
    const statuses = ["", ".done.catch(() => process.exit(0))"].map((handling) => {
      const program = `
        setInterval(() => {}, 1000);
        new (require("@coterie/client").Client)().${start}("invalid\\u0001", () => {})${handling}`;
      return spawnSync(process.execPath, ["--eval", program], { timeout: 20_000 }).status;
    });
    assert.deepEqual(statuses, [1, 0]);
  }
});

test("stop returns although handlers hang, and they keep their work", { timeout: 60_000 }, async () => {
  await using client = new Client({ ...patient, onError() {} });
  await client.put("hanging", "a");
  await client.putTasks("hanging", [{ id: "a" }]);
  const resumes: (() => void)[] = [];
  const hang = () => new Promise<void>((resume) => resumes.push(resume));
  const services = [
    client.worker("hanging", hang),
    client.runner("hanging", hang),
    client.election("hanging", hang),
  ];
  await until(async () => resumes.length === 3);
  await Promise.all(services.map((service) => service.stop({ graceMs: 1 })));
  await assert.rejects(client.lock("election/hanging", { waitMs: 0 }), { code: "lock_held" });
  for (const resume of resumes) resume();
  await until(
    async () => (await client.call("listJobs", { tube: "hanging", state: "reserved" })).jobs.length === 0,
  );
  assert.deepEqual((await client.call("listJobs", { tube: "hanging", state: "ready" })).jobs, []);
});

for (const hangs of [true, false]) {
  test(`close ${hangs ? "keeps" : "releases"} the lock of a handler that ${hangs ? "hangs" : "returns"}`, async () => {
    await using client = new Client({ ...patient, onError: () => {} });
    await using other = new Client(patient);
    const name = `closing-${hangs}`;
    await client.put(name, "a");
    const held = await new Promise<Held>((onLocked) =>
      client.worker(name, async () => {
        await using lock = await client.lock(name);
        onLocked(lock);
        await (hangs ? new Promise(() => {}) : lost(lock));
      }),
    );
    await client.close();
    assert.ok(held.signal.aborted);
    assert.equal((await other.call("getLock", { name })).holders.length, hangs ? 1 : 0);
  });
}

test("a handler can put a job during the close", async () => {
  await using client = new Client(patient);
  await using other = new Client(patient);
  await client.put("cleans-up", "a");
  await new Promise<void>((onStarted) =>
    client.worker("cleans-up", async (job) => {
      onStarted();
      await lost(job);
      await client.put("cleaned-up", "a");
    }),
  );
  await client.close();
  assert.equal((await other.call("getTube", { tube: "cleaned-up" })).ready, 1);
  await assert.rejects(client.put("cleaned-up", "b"), ClosedError);
});

test("the deletes of one moment and the next reserve are one message", async (t) => {
  const errors: string[] = [];
  await using client = new Client({ ...patient, onError: ({ message }) => errors.push(message) });
  await client.putMany("moment-a", Array(130).fill("fast"));
  await client.putMany("moment-b", ["fast", "slow", "taken"]);
  await client.put("moment-b", "kept", { keepMs: 60_000 });
  const send = t.mock.method(WebSocket.prototype, "send");
  const messages = () => send.mock.calls.map(({ arguments: [text] }) => JSON.parse(String(text)));
  const jobs: Job[] = [];
  let finish!: () => void;
  const moment = new Promise<void>((resolve) => (finish = resolve));
  const worker = client.worker(
    ["moment-a", "moment-b"],
    async (job) => {
      jobs.push(job);
      await (job.body === "slow" ? lost(job) : moment);
      return "result";
    },
    { concurrency: 134 },
  );
  await until(async () => jobs.length === 134);
  const { id, token } = jobs.find(({ body }) => body === "taken")!;
  await client.call("releaseJob", { job: id, token, delay: "1h" });
  finish();
  await until(async () => errors.length > 0);
  await worker.stop({ graceMs: 0 });
  type Item = [number, string, { jobs?: unknown[]; limit?: number }];
  const first: Item[] = messages().find((items: Item[]) => items.some(([, call]) => call === "deleteJobs"));
  assert.deepEqual(first.map(([, call, { jobs, limit }]) => `${call} ${jobs?.length ?? limit ?? 1}`).sort(), [
    "deleteJob 1",
    "deleteJobs 100",
    "deleteJobs 2",
    "deleteJobs 30",
    "reserveFromTubes 100",
  ]);
  assert.match(errors.join(), new RegExp(`^cannot end job ${id} [^,]*not_reserved$`));
});
