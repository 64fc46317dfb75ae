// The measured process in Node.js, with our TypeScript SDK, BullMQ or amqplib; see ../workers.py.
// Its arguments are the folder of the library, and the plan.

const { setTimeout: sleep } = require("node:timers/promises");

const library = require(process.argv[2]);
const plan = JSON.parse(process.argv[3]);
const { concurrency, port } = plan;
const queueName = `bench-${process.pid}`;
const body = "x".repeat(64);
const bodies = Array(plan.warmup + plan.count).fill(body);

let finished = 0;

/** Count a job or a request, and return whether it was the last one. */
function count() {
  if (++finished === plan.warmup || finished === bodies.length) console.log(finished);
  return finished === bodies.length;
}

/** Return the handler of the jobs. */
function handler(onLast) {
  return async () => {
    if (plan.sleep_ms) await sleep(plan.sleep_ms);
    if (count()) onLast();
  };
}

/** Send all requests of the plan, with `concurrency` of them in flight. */
async function repeat(send) {
  let started = 0;
  const loop = async () => {
    while (started < bodies.length) {
      await send(started++);
      count();
    }
  };
  await Promise.all(Array.from({ length: concurrency }, loop));
}

const isBulk = plan.work === "bulk put" || plan.work === "dated put";
const MONTH_MS = 30 * 86_400_000;

/** Put all jobs of the plan, with one call for `concurrency` of them. `put` gets their numbers. */
async function inBulk(put) {
  while (finished < bodies.length) {
    const length = Math.min(concurrency, (finished < plan.warmup ? plan.warmup : bodies.length) - finished);
    const numbers = Array.from({ length }, (_, at) => finished + at);
    await put(numbers);
    numbers.forEach(count);
  }
}

/** Return the key of a reminder, and a random delay within the next month. */
const keyOf = (number) => `reminder-${number}`;
const someDelayMs = () => 3_600_000 + Math.floor(Math.random() * MONTH_MS);

async function typescript() {
  const client = new library.Client({ endpoints: `127.0.0.1:${port}` });
  if (plan.work === "put") {
    await repeat(() => client.put(queueName, body));
  } else if (isBulk) {
    await inBulk((numbers) => {
      const dates = () => numbers.map(() => new Date(Date.now() + someDelayMs()));
      const options = plan.work === "dated put" ? { name: "remind", keys: numbers.map(keyOf), dates: dates() } : {};
      return client.putMany(queueName, numbers.map(() => body), options);
    });
  } else if (plan.work === "lock") {
    await repeat(async (number) => (await client.lock(`${queueName}-${number}`)).release());
  } else {
    await client.putMany(queueName, bodies);
    const handle = handler(() => worker.stop());
    const worker = client.worker(queueName, handle, { concurrency });
    await worker.done;
  }
  await client.close();
}

async function bullmq() {
  const connection = { host: "127.0.0.1", port };
  // Like the other systems, it keeps no finished jobs.
  const queue = new library.Queue(queueName, { connection, defaultJobOptions: { removeOnComplete: true } });
  if (plan.work === "put") {
    await repeat(() => queue.add("job", body));
  } else if (isBulk) {
    const plain = () => ({ name: "job", data: body });
    const dated = (number) => ({ name: "remind", data: body, opts: { jobId: keyOf(number), delay: someDelayMs() } });
    await inBulk((numbers) => queue.addBulk(numbers.map(plan.work === "dated put" ? dated : plain)));
  } else {
    await queue.addBulk(bodies.map((data) => ({ name: "job", data })));
    const handle = handler(() => worker.close());
    const worker = new library.Worker(queueName, handle, { connection, concurrency });
  }
  await queue.close();
}

async function amqplib() {
  // With Nagle's algorithm, small acknowledgements would wait in the kernel.
  const connection = await library.connect(`amqp://127.0.0.1:${port}`, { noDelay: true });
  const channel = await connection.createConfirmChannel();
  // The leader of a new queue is on the node of this connection.
  await channel.assertQueue(queueName, { durable: true, arguments: { "x-queue-type": "quorum" } });
  const put = () =>
    new Promise((resolve, reject) => {
      const onConfirm = (error) => (error ? reject(error) : resolve());
      channel.sendToQueue(queueName, Buffer.from(body), { persistent: true }, onConfirm);
    });
  if (plan.work === "put") {
    await repeat(put);
  } else {
    await Promise.all(bodies.map(put));
    await channel.prefetch(concurrency);
    await new Promise((onLast) => {
      const handle = handler(onLast);
      const onMessage = (message) => handle().then(() => channel.ack(message));
      channel.consume(queueName, onMessage, { consumerTag: queueName });
    });
    await channel.cancel(queueName);
  }
  // The nodes are kept for the next rounds.
  await channel.deleteQueue(queueName);
  await connection.close();
}

({ typescript, bullmq, amqplib })[plan.client]();
