/**
 * The program of the thread in `standby.ts`. It is a text, because bundlers neither copy the file of a thread nor keep
 * the source of a function intact.
 */
export const STANDBY_THREAD = `
const { receiveMessageOnPort, workerData: { port, counters, blockedMs, defaultLimitMs } } = require("node:worker_threads");
const modules = { "http:": require("node:http"), "https:": require("node:https") };
const agentOf = (protocol) => new modules[protocol].Agent({ keepAlive: true, maxSockets: 32 });
const agents = { "http:": agentOf("http:"), "https:": agentOf("https:") };
const leases = new Map();

/** Return a function that returns the time since a counter has last changed. */
function ageOf(index) {
  let seen, seenAt;
  return () => {
    const count = Atomics.load(counters, index);
    if (count !== seen) [seen, seenAt] = [count, performance.now()];
    return performance.now() - seenAt;
  };
}
const [sinceTurn, sinceProgress] = [ageOf(0), ageOf(1)];

/** Without a response, the next node gets the renewal after the interval; after an error, earlier. */
function renew(lease) {
  const { id, path, body, intervalMs, target } = lease.order;
  const index = lease.route++;
  const { url, servername, headers } = target.routes[index % target.routes.length];
  const { protocol } = new URL(url);
  const sent = { wallMs: Date.now(), monotonicNs: process.hrtime.bigint() };
  lease.dueAt = performance.now() + intervalMs;
  const failed = () => (lease.dueAt = Math.min(lease.dueAt, performance.now() + intervalMs / 5));
  const options = {
    ...target.tls,
    method: "POST",
    path,
    servername,
    headers: { ...target.headers, ...headers, "content-type": "application/json" },
    agent: agents[protocol],
    signal: AbortSignal.timeout(Math.ceil(5 * intervalMs)),
  };
  const request = modules[protocol].request(url, options, (response) =>
    require("node:stream/consumers").json(response).then((body) => {
      if (body?.code === "revoked") {
        // The other grants stay only if the renewals name these. The main thread gets this report before their results.
        port.postMessage({ id, body, sent });
        lease.order.body = naming(body.grants, JSON.parse(lease.order.body));
      }
      if (response.statusCode !== 200 || !body?.expires_in_ms) return failed();
      lease.route = index;
      port.postMessage({ id, body, sent });
    }, failed),
  );
  request.on("socket", (socket) => socket.listeners("error").includes(ignore) || socket.on("error", ignore));
  request.on("error", failed).end(body);
}

function ignore() {}

function naming(grants, renewal) {
  const revoked = new Set([...(renewal.revoked ?? []), ...grants.map(({ hold }) => hold)]);
  return JSON.stringify({ ...renewal, revoked: [...revoked] });
}

setInterval(() => {
  const at = performance.now();
  for (let received; (received = receiveMessageOnPort(port)); ) {
    for (const order of received.message) {
      if (order.path) leases.set(order.id, { order, route: 0, dueAt: at + order.intervalMs });
      else leases.delete(order.id);
    }
  }
  const stuckMs = sinceProgress();
  if (sinceTurn() < blockedMs) return;
  let longestMs = defaultLimitMs;
  for (const { order } of leases.values()) longestMs = Math.max(longestMs, order.limitMs ?? 0);
  for (const lease of leases.values()) {
    if (at >= lease.dueAt && stuckMs < (lease.order.limitMs ?? longestMs)) renew(lease);
  }
}, 50);
`;
