import { Client } from "@coterie/client";

async function main(): Promise<void> {
  await using client = new Client();
  await using lock = await client.lock("commonjs");
  const { Client: Imported } = await eval('import("@coterie/client")');
  // With two copies of the package, `instanceof` would not recognize errors.
  console.log(lock.token > 0, Imported === Client);
}

void main();
