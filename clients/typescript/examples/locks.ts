import { Client, isProblem } from "@coterie/client";

await using client = new Client();
{
  await using lock = await client.lock("orders", { waitMs: 30_000 });
  // Send lock.token with each write, and stop when lock.signal is aborted.
  console.log(lock.token > 0, lock.signal.aborted);
  try {
    await client.lock("orders", { waitMs: 0 });
  } catch (error) {
    if (!isProblem(error, "lock_held")) throw error;
    console.log(error.problem.holder_token === lock.token);
  }
}
await using _reading = await client.lock("catalogue", { shared: true });
console.log("reading, beside other readers");
