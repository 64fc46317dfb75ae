import { Client } from "@coterie/client";

await using client = new Client();
const session = await client.session({ ttlMs: 10_000, name: "worker 1" });
console.log(session.signal.aborted); // renewed in the background; aborted when it is lost
await session.close(); // or declare it with `await using`
console.log(session.signal.aborted);
