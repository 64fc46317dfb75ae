import type { Reservation } from "../api.js";
import { LostError } from "../errors.js";
import { operation } from "../operations.js";
import type { Connection } from "../rpc/connection.js";
import { after } from "../time.js";

export const JOBS_MAX = 100;
/** The longest time that a delete waits for others. */
const GATHER_MS = 10;

/** The request for some jobs of a tube. */
interface Request {
  jobs: { job: number; token: number }[];
  /** The codes of the refused jobs. */
  refused: Promise<Map<number, string>>;
}

/** The deletes that wait for each other. */
interface Gathering {
  deletes: number;
  ended: Promise<void>;
  end(): void;
}

/** Deletes the jobs that a worker finishes in one turn of the event loop, or gathers, with one request for each tube. */
export class Deletes {
  readonly #connection: Connection;
  readonly #unsent = new Map<string, Request>();
  #endOfTurn?: Promise<void>;
  #gathering?: Gathering;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Wait until the deletes of this turn are sent. A request that the caller sends then is in the same write. */
  endOfTurn(): Promise<void> {
    return (this.#endOfTurn ??= new Promise((resolve) =>
      this.#connection.platform.afterTurn(() => {
        this.#endOfTurn = undefined;
        resolve();
      }),
    ));
  }

  /** Let the next delete wait for `flush`. Call `onDue` to ask for that when `most` of them wait, or after `GATHER_MS`. */
  gather(most: number, onDue: () => void): void {
    if (!this.#gathering) {
      let end!: () => void;
      const cancelTimer = after(GATHER_MS, onDue);
      const ended = new Promise<void>((resolve) => {
        end = () => {
          cancelTimer();
          void this.endOfTurn().then(resolve);
        };
      });
      this.#gathering = { deletes: 0, ended, end };
    }
    if (++this.#gathering.deletes >= most) onDue();
  }

  /** Send the deletes that wait, at the end of this turn. Return whether there are any. */
  flush(): boolean {
    const gathering = this.#gathering;
    this.#gathering = undefined;
    gathering?.end();
    return gathering !== undefined;
  }

  /** Wait until a new delete is to be sent. */
  due(): Promise<void> {
    return this.#gathering?.ended ?? this.endOfTurn();
  }

  /** Delete a job, through outages of any length. Throw if that is refused. */
  async delete({ tube, job, token }: Reservation): Promise<void> {
    let request = this.#unsent.get(tube);
    if (!request || request.jobs.length === JOBS_MAX) {
      const jobs: Request["jobs"] = [];
      this.#unsent.set(tube, (request = { jobs, refused: this.#send(tube, jobs) }));
    }
    request.jobs.push({ job, token });
    const code = (await request.refused).get(job);
    if (code) throw new LostError(`job ${job} is no longer reserved: its delete was refused with ${code}`);
  }

  async #send(tube: string, jobs: Request["jobs"]): Request["refused"] {
    await this.due();
    if (this.#unsent.get(tube)?.jobs === jobs) this.#unsent.delete(tube);
    const { body } = await this.#connection.persist(operation("deleteJobs", { tube, jobs }));
    return new Map(body.refused.map(({ job, code }) => [job, code]));
  }
}
