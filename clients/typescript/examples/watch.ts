import { Client } from "@coterie/client";

await using client = new Client();
const { applied } = await client.call("getCluster", {}); // the current log position
const lock = await client.lock("watched");
await lock.release();

for await (const event of client.watch({ path: "/locks/watched", after: applied })) {
  console.log(event.what, event.path);
  if (event.what === "released") break;
}
