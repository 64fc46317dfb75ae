import { Client } from "@coterie/client";

await using client = new Client();
await using lock = await client.lock("orders", { waitMs: 30_000 });
// Pass lock.signal to the work. It is aborted if the lock is lost.
console.log(`working with fencing token ${lock.token}`);
