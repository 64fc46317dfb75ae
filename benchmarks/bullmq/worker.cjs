// The process of a worker in Node.js, with BullMQ or our TypeScript SDK; see ../workers.py.
// Its arguments are the folder of the library, and the plan.

const library = require(process.argv[2]);
const [name, concurrency, port, warmup, jobs] = JSON.parse(process.argv[3]);
const queueName = `bench-${process.pid}`;
const bodies = Array(warmup + jobs).fill("x".repeat(64));

/** Return the handler, which only counts its calls. */
function counter(onLast) {
  let number = 0;
  return async () => {
    if (++number === warmup || number === bodies.length) console.log(number);
    if (number === bodies.length) onLast();
  };
}

async function typescript() {
  const client = new library.Client({ endpoints: `127.0.0.1:${port}` });
  await client.putMany(queueName, bodies);
  const count = counter(() => worker.stop());
  const worker = client.worker(queueName, count, { concurrency });
  await worker.done;
  await client.close();
}

async function bullmq() {
  const connection = { host: "127.0.0.1", port };
  // Like the other systems, it keeps no finished jobs.
  const queue = new library.Queue(queueName, { connection, defaultJobOptions: { removeOnComplete: true } });
  await queue.addBulk(bodies.map((data) => ({ name: "job", data })));
  await queue.close();
  const count = counter(() => worker.close());
  const worker = new library.Worker(queueName, count, { connection, concurrency });
}

({ typescript, bullmq })[name]();
