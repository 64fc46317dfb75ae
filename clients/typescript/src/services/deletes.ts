import type { Reservation } from "../api.js";
import { LostError } from "../errors.js";
import { operation } from "../operations.js";
import type { Connection } from "../rpc/connection.js";

const JOBS_MAX = 100;

/** The request for some jobs of a tube. */
interface Request {
  jobs: { job: number; token: number }[];
  /** The codes of the refused jobs. */
  refused: Promise<Map<number, string>>;
}

/** Deletes the jobs that a worker finishes in one turn of the event loop, with one request for each tube. */
export class Deletes {
  readonly #connection: Connection;
  readonly #unsent = new Map<string, Request>();
  #endOfTurn?: Promise<void>;

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Wait until the deletes of this turn are sent. A request that the caller sends then is in the same write. */
  endOfTurn(): Promise<void> {
    return (this.#endOfTurn ??= new Promise((resolve) =>
      this.#connection.platform.afterTurn(() => {
        this.#endOfTurn = undefined;
        this.#unsent.clear();
        resolve();
      }),
    ));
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
    await this.endOfTurn();
    const { body } = await this.#connection.persist(operation("deleteJobs", { tube, jobs }));
    return new Map(body.refused.map(({ job, code }) => [job, code]));
  }
}
