/**
 * The age of a write that may have run. A retry that the cluster might take for a new request must not be sent.
 *
 * `performance.now()` stands still while the machine sleeps, and the wall clock can be set back. So the one that has advanced
 * more counts. The machine may also sleep while the retry is on its way, so the node checks the age again.
 */

/** Nodes remember request ids for fifteen minutes, and admit retries for twelve. */
export const RETRY_AGE_MAX_MS = 10 * 60_000;

export class Age {
  #ms = 0;
  #monotonic = performance.now();
  #wall = Date.now();
  /** How far a node's clock was ahead of ours. */
  #nodeAhead = 0;

  get isTooOld(): boolean {
    return this.#measure() >= RETRY_AGE_MAX_MS;
  }

  /** Returns the header for a retry that is sent now. */
  header(): Record<string, string> {
    const age = Math.ceil(this.#measure());
    return { "tidemark-retry": `age=${age}, sent=${Math.max(0, Math.floor(this.#wall + this.#nodeAhead))}` };
  }

  /** Dates later retries by the node's clock, if its answer has that. */
  noteClock(answer: Headers): void {
    const now = Number(answer.get("tidemark-clock") ?? Number.NaN);
    if (Number.isSafeInteger(now)) this.#nodeAhead = now - Date.now();
  }

  #measure(): number {
    const [monotonic, wall] = [performance.now(), Date.now()];
    this.#ms += Math.max(monotonic - this.#monotonic, wall - this.#wall, 0);
    [this.#monotonic, this.#wall] = [monotonic, wall];
    return this.#ms;
  }
}
