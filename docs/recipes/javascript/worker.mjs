// Start this program several times. Only one copy works at a time.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "./coterie.mjs";

const { COTERIE_ENDPOINTS, COTERIE_ACCESS_TOKEN, TTL = "10s" } = process.env;
const client = new Client(COTERIE_ENDPOINTS.split(","), { token: COTERIE_ACCESS_TOKEN });
process.once("SIGINT", () => client.close());

let lock;
try {
  const session = await client.session({ ttl: TTL });
  lock = await session.lock("reports/daily");
  for (;;) {
    console.log(`working with token ${lock.token}`);
    await sleep(1000, null, { signal: lock.signal });
  }
} catch (error) {
  console.log(`stopped: ${(error.cause ?? error).message}`);
} finally {
  await lock?.release();
  await client.close();
}
