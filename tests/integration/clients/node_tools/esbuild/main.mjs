import { Client } from "@coterie/client";
import library from "./library.cjs";

async function main() {
  await using client = new Client();
  await using lock = await client.lock("esbuild");
  console.log(lock.token > 0, library.Client === Client, "require" in globalThis);
}

void main();
