import { type Held, Hold } from "../lease.js";
import { operation } from "../operations.js";
import type { Connection } from "../rpc/connection.js";
import { type SessionOptions, SessionState } from "../session-state.js";
import { Session } from "../session.js";
import { Scope, sleep } from "../signals.js";
import { watch } from "../watch.js";
import { type Handler, HANDOVER_DELAY, type ServiceLoop, type ServiceOptions } from "./service.js";

export interface ElectionOptions extends ServiceOptions, Pick<SessionOptions, "ttlMs" | "name"> {
  /** A text that observers see, such as the address of this process. */
  value?: string;
}

export interface Leader {
  /** The id of its session. */
  readonly session: string;
  /** Increases with every election. */
  readonly token: number;
  readonly value: string | null;
}

const lockOf = (group: string) => `election/${group}`;

/** Be a candidate until the handler returns or throws by itself. After each loss, wait for the next election. */
export async function elect(
  loop: ServiceLoop,
  group: string,
  lead: Handler<Held>,
  options: ElectionOptions,
): Promise<void> {
  const { ttlMs, name, value: note } = options;
  const resigned = new Scope();
  await loop.repeat(async (scope) => {
    // A leader whose event loop is blocked should be replaced.
    const opening = { ttlMs, name, signal: scope, standbyMs: 0 };
    const session = new Session(await SessionState.open(loop.connection, opening));
    // The outcome of the handler reports a loss.
    await using _closing = { [Symbol.asyncDispose]: () => session.close() };
    const grant = await session.lock(lockOf(group), { note, signal: scope.signal });
    const ended = new Scope(grant.signal);
    const lease = { ended, isHeld: () => !session.signal.aborted && !ended.aborted };
    const hold = new Hold(lease, `the leadership of "${group}"`, [grant.token]);
    const ending = await loop.call(hold, lead, hold.expose({}), { stop: loop.stopping });
    if (ending.is === "running" && !lease.isHeld()) {
      // It was lost, perhaps after a stop. The cluster would not delay its release, so let it expire.
      await sleep(Infinity, loop.connection.closed);
    } else if (ending.is === "running") {
      const release = {
        name: lockOf(group),
        session: session.secret,
        token: hold.tokens[0],
        after: HANDOVER_DELAY,
      };
      // Closing the session without this release would free the lock at once.
      await loop.connection
        .persist(operation("releaseLock", release))
        .catch(() => sleep(Infinity, loop.connection.closed));
    }
    if (ending.reason && ending.is === "thrown") loop.reportUncounted(hold, ending.error);
    if (ending.reason) throw hold.ended.reason;
    if (ending.is === "thrown") loop.fail(ending.error);
    resigned.abort();
  }, resigned);
}

/** Yield the current leader, and then each change. */
export async function* observe(
  connection: Connection,
  group: string,
  signal?: AbortSignal,
): AsyncGenerator<Leader | null, void> {
  const name = lockOf(group);
  const read = async () => {
    const { body, index } = await connection.persist(operation("getLock", { name, entries: 1 }), { signal });
    const [holder] = body.holders;
    const leader = holder
      ? { session: holder.session, token: holder.token, value: holder.note ?? null }
      : null;
    return { leader, index: index ?? 0 };
  };
  let last = await read();
  yield last.leader;
  // A prefix, because a path has a special meaning if it ends with "/" or "*".
  for await (const event of watch(connection, { prefix: `/locks/${name}`, after: last.index, signal })) {
    if (event.what !== "resync" && (event.name !== name || event.index <= last.index)) continue;
    const before = last.leader?.token;
    last = await read();
    if (last.leader?.token !== before) yield last.leader;
  }
}
