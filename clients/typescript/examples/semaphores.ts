import { Client } from "@coterie/client";

await using client = new Client();
await client.call("setSemaphore", { name: "printers", limit: 3 });
await using held = await client.semaphore("printers", { units: 2, waitMs: 30_000 });
const { free } = await client.call("getSemaphore", { name: "printers" });
console.log(held.token > 0, free);
