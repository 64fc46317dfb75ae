import { Client } from "@coterie/client";
import library from "./library.cjs";

async function main() {
  await using client = new Client({ session: { ttlMs: 2000 } });
  await using lock = await client.lock("esbuild");
  // Only the client's thread can keep the lock.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 3000);
  console.log(lock.token > 0, library.Client === Client, "require" in globalThis);
}

void main();
