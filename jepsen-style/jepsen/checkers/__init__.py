"""The checkers K1 to K15, and the format of the histories that they read.

The docstring of each module lists all fields that it reads.

The common part of the format. A workload records its *requests* and the *responses*:

- `f` is `primitive.operation`, so that mixed runs are unambiguous: `lock.acquire`, `job.put`,
  `session.keepalive`.
- `key` is the name of the object: lock, semaphore, resource, fifo, room, tube (also for operations
  on one job), pool; for `session.*` the session's id (empty for `session.open`); for `watch.*` the
  name of the stream.
- `value` of an invoke: an object with the fields of the request by their names in the API,
  durations as integers in `*_ms` (`wait_ms`, `ttl_ms`), including the names in the path (`job`,
  `ticket`). Missing fields have the default of the API. Two further members are possible:
  `request_id` is the Idempotency-Key: operations with the same one are attempts of one request and
  are judged as one operation (K9 compares their responses); `consistency`: only K10 and K15 use
  reads with the value "stale".
- `value` of an ok: the JSON response, or at least the members listed here. `attempts` (more than 1)
  if one operation includes several attempts, which may have changed its position in a queue.
- A refusal (such as "held by another session") may be an ok whose value is the problem document
  with its `code`, or a fail with this code in `error` (and the problem as `value`, if known). Both
  are treated in the same way. `no_leader`, `overloaded` and `unreachable` are normal fails.
- Facts are lines that do not belong to a client: `process` is negative (runner, nemesis, watchers),
  and the type is `info`. After the fact `heal`, all faults have ended and all nodes are ready; K6
  and K13 judge delays only after the last `heal`.
- Settling: a workload ends with linearizable reads of all objects that it has used (the `*.read`,
  `job.list`).

Sessions: every workload that uses sessions records `session.open`, `session.keepalive`,
`session.keepalive_many`, `session.close` and `session.read` (fields in `sessions`). A session whose
opening is not in the history is never assumed to be alive, so its grants cannot be judged.

Time: a client *certainly* holds an object from the response that grants it until the first of
these: it sends the release; the close of its session is sent; its TTL has passed since it *sent*
the last acknowledged renewal. All times are from one monotonic clock. If the nemesis changes the
rate of the nodes' monotonic clocks, its lines (with "clock" in `f`) contain the `rate`, and the
checkers allow for the largest difference and mention it in their notes.

The checkers (created without arguments; tolerances are keyword arguments):

| check | module | classes |
|---|---|---|
| K1 | `linear` | `LinearLocks`, `LinearSemaphores`, `LinearJobs` |
| K2 | `locks`, `uses` | `MutualExclusion`, `Tokens`, `OneHolder` |
| K3 | `fenced_store` | `FencedStore`, `UnfencedStore` (the control) |
| K4 | `semaphores`, `tickets`, `rooms` | `Capacity`, `Claims`, `Places` |
| K5 | `order` | `Turns`, `Waiters` |
| K6 | `sessions` | `Sessions` |
| K7 | `jobs`, `flows` | `Jobs`, `Flows` |
| K8 | `tasks` | `Tasks` |
| K9 | `exactly_once` | `ExactlyOnce` |
| K10 | `streams` | `Streams` |
| K11 | `replicas` | `Replicas` (the runner's) |
| K12 | `durability` | `Durability` (every workload's) |
| K13 | `progress` | `Progress` (the runner's) |
| K13, K14 | `operators` | `Elections`, `OneCluster` (the runner's) |
| K15 | `hygiene`, `status` | `Hygiene`, `Status` (the runner's) |
"""
