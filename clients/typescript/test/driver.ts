/** The driver for the conformance suite; see clients/conformance/DRIVER.md. */

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import {
  Client,
  CoterieError,
  PermanentError,
  PostponeError,
  PutIncompleteError,
  type Grant,
  type Held,
  type Job,
  type Service,
  type Session,
} from "@coterie/client";

// The suite is trusted to send the members that each command needs.
type Command = { id: number; do: string } & Record<string, any>;

let client: Client;
const sessions = new Map<number, Session>();
const grants = new Map<number, Grant>();
const services = new Map<number, Service>();
const cancels = new Map<number, AbortController>();
/** The functions in progress, by their token. */
const functions = new Map<number, { held: Held; finish(how: Record<string, any>): void }>();
/** Ends the events `lost` of a command. */
const silencers = new Map<number, () => void>();

const print = (line: object) => console.log(JSON.stringify(line));

function errorOf(error: unknown): { code: string; definite: boolean; detail: string } {
  if (error instanceof CoterieError)
    return { code: error.code, definite: error.definite, detail: error.message };
  if (error instanceof TypeError || error instanceof RangeError)
    return { code: "invalid", definite: true, detail: error.message };
  return { code: error === "cancelled" ? error : "unexpected", definite: false, detail: String(error) };
}

function onLost(signal: AbortSignal, event: object, job?: Partial<Job>): () => void {
  const listener = () => print({ ...event, event: "lost", cancel_requested: job?.cancelRequested });
  signal.addEventListener("abort", listener);
  return () => signal.removeEventListener("abort", listener);
}

function keep(id: number, grant: Grant): { token: number } {
  grants.set(id, grant);
  silencers.set(id, onLost(grant.signal, { id }));
  return { token: grant.token };
}

async function handle(id: number, held: Held, members: object): Promise<unknown> {
  const { token } = held;
  const silence = onLost(held.signal, { id, token }, held);
  print({ id, event: "started", token, ...members });
  const how = await new Promise<Record<string, any>>((finish) => functions.set(token, { held, finish }));
  silence();
  if (how.interrupted) held.signal.throwIfAborted();
  if (how.delay_ms !== undefined) throw new PostponeError(how.delay_ms);
  if (how.error) throw how.permanent ? new PermanentError(how.error) : new Error(how.error);
  return how.result;
}

function start(id: number, service: Service): void {
  services.set(id, service);
  service.done.catch((error: unknown) => print({ id, event: "failed", ...errorOf(error) }));
}

async function follow<T>(id: number, items: AsyncIterable<T>, eventOf: (item: T) => object): Promise<void> {
  try {
    for await (const item of items) print({ id, ...eventOf(item) });
  } catch (error) {
    if (error !== "cancelled") print({ id, event: "failed", ...errorOf(error) });
  }
}

function bodiesOf({ count, sizes }: Command): string[] {
  return Array.from({ length: count }, (_, at) => "x".repeat(sizes[at % sizes.length]));
}

function orderOf(puts: { job: number }[]): object {
  return { in_order: puts.every(({ job }, at) => job > (puts[at - 1]?.job ?? 0)) };
}

async function execute(command: Command, signal: AbortSignal): Promise<object | void> {
  const { id, name, of, wait_ms: waitMs, ttl_ms: ttlMs, concurrency } = command;
  const maxRunMs = command.max_run_ms ?? undefined;
  const owner = sessions.get(command.session) ?? client;
  switch (command.do) {
    case "connect": {
      const tls = command.ca ? { ca: readFileSync(command.ca, "utf8") } : undefined;
      client = new Client({
        endpoints: command.endpoints,
        token: command.token_file ? () => readFileSync(command.token_file, "utf8") : command.token,
        tls,
        timeoutMs: command.timeout_ms,
        onError: ({ message }) => print({ id, event: "reported", error: true, detail: message }),
      });
      return;
    }
    case "session": {
      const session = await client.session({ ttlMs, signal });
      sessions.set(id, session);
      silencers.set(id, onLost(session.signal, { id }));
      return { session: session.id };
    }
    case "call":
      return { body: await client.request(command.call, command.body, { signal }) };
    case "cancel":
      return cancels.get(of)?.abort("cancelled");
    case "close":
      return client.close();
    case "close_in_block": {
      await using _lock = await owner.lock(name);
      await client.close();
      print({ id, event: "closed" });
      return await new Promise(() => {});
    }
    case "lock":
      return keep(id, await owner.lock(name, { waitMs, shared: command.shared, signal }));
    case "semaphore":
      return keep(id, await owner.semaphore(name, { waitMs, units: command.units, signal }));
    case "claim": {
      const claim = await owner.claim(name, { waitMs, signal, labels: command.labels, count: command.count });
      return { ...keep(id, claim), ticket: claim.ticket, data: claim.data };
    }
    case "issue":
      return void keep(
        id,
        await sessions.get(command.session)!.issue(name, command.ticket, command.data, { signal }),
      );
    case "check":
      return { token: (grants.get(of) ?? functions.get(command.token)!.held).token };
    case "release":
      silencers.get(of)?.();
      return grants.get(of)?.[Symbol.asyncDispose]() ?? sessions.get(of)?.close();
    case "put": {
      const retry = { maxFailures: command.max_failures, delayMs: command.retry_ms };
      const options = {
        ttrMs: command.ttr_ms,
        delayMs: command.delay_ms,
        key: command.key,
        name,
        retry,
        signal,
      };
      return { job: (await client.put(command.tube, command.body, options)).job };
    }
    case "burst": {
      const { tube, keys, cancellable = Infinity } = command;
      const never = new AbortController().signal;
      const puts = bodiesOf(command).map((body, at) =>
        client.put(tube, body, { key: keys?.[at], signal: at < cancellable ? signal : never }),
      );
      const report = () => print({ id, event: "cancelled" });
      signal.addEventListener(
        "abort",
        () => void Promise.allSettled(puts.slice(0, cancellable)).then(report),
      );
      const failed = (await Promise.allSettled(puts)).flatMap(({ status }, at) =>
        status === "rejected" ? at : [],
      );
      return failed.length > 0 && (keys || command.cancellable)
        ? { failed }
        : orderOf(await Promise.all(puts));
    }
    case "put_many":
      try {
        return orderOf(
          await client.putMany(command.tube, bodiesOf(command), {
            keys: command.keys,
            ttrMs: command.ttr_ms,
            signal,
          }),
        );
      } catch (error) {
        if (!(error instanceof PutIncompleteError)) throw error;
        return { failed: error.results.flatMap((each, at) => (each instanceof Error ? at : [])) };
      }
    case "put_task": {
      const task = { id: command.task, data: command.data, permanent: command.permanent };
      return void (await client.putTasks(command.pool, [task], { signal }));
    }
    case "work": {
      const describe = (job: Job) => ({
        job: job.id,
        body: job.body,
        name: job.name,
        max_failures: job.maxFailures,
        created_at_ms: job.createdAt.getTime(),
        due_at_ms: job.dueAt.getTime(),
      });
      const work = (job: Job) =>
        command.only === undefined || job.body === command.only ? handle(id, job, describe(job)) : undefined;
      return start(id, client.worker(command.tube, work, { concurrency, maxRunMs }));
    }
    case "run": {
      const options = {
        concurrency,
        ttlMs,
        maxRunMs,
        retryMs: command.retry_ms ?? 100,
        maxFailures: command.max_failures,
      };
      return start(
        id,
        client.runner(
          command.pool,
          (task) => handle(id, task, { task: task.id, data: task.data, permanent: task.permanent }),
          options,
        ),
      );
    }
    case "elect":
      return start(
        id,
        client.election(command.group, (held) => handle(id, held, {}), { ttlMs, value: command.value }),
      );
    case "put_parts": {
      const job = functions.get(command.token)!.held as Job;
      return job.putParts(command.tube, bodiesOf(command), { step: command.step, always: command.always });
    }
    case "results":
      return { results: (await client.results(command.job)).map(({ result }) => result) };
    case "finish":
      return functions.get(command.token)?.finish(command);
    case "stop":
      cancels.get(of)?.abort("cancelled");
      return services.get(of)?.stop({ graceMs: command.grace_ms ?? 0 });
    case "watch":
      return void follow(id, client.watch({ path: command.path, after: command.after, signal }), (event) =>
        event.what === "resync" ? { event: "resync" } : { ...event, id, event: "change" },
      );
    case "observe":
      return void follow(id, client.observe(command.group, { signal }), (leader) => ({
        event: "leader",
        token: leader?.token ?? null,
        value: leader?.value ?? null,
      }));
    default:
      throw new Error(`unknown command "${command.do}"`);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const command: Command = JSON.parse(line);
  const cancel = new AbortController();
  cancels.set(command.id, cancel);
  execute(command, cancel.signal).then(
    (ok) => print({ id: command.id, ok: ok ?? {} }),
    (error: unknown) => print({ id: command.id, error: errorOf(error) }),
  );
}
const closed = client!.close();
for (const { finish } of functions.values()) finish({ error: "closed" });
await closed;
