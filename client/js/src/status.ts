/** Tells the user whether a stream or a watch is current. */

/** A stale node sends what it has, and then says again that it is stale. It has recovered if that stays away this long. */
const RECOVERY_MS = 500;

/**
 * - `live`: changes arrive as they happen.
 * - `stale`: the node has lost its source, so it may miss newer writes.
 * - `offline`: no node serves the client, which keeps trying.
 */
export type Status = "live" | "stale" | "offline";

/** Receives each new status. The reason is empty for `live`. */
export type StatusListener = (status: Status, reason: string) => void;

/** The default listener. An outage must not look like a database without writes. */
const logStatus: StatusListener = (status, reason) => {
  if (status !== "live") console.warn(`Tidemark is ${status}: ${reason}`);
};

export class StatusReporter {
  current: Status | "connecting" | "closed" = "connecting";
  readonly #listener: StatusListener;
  #wasStale = false;
  #recovery: ReturnType<typeof setTimeout> | undefined;

  constructor(listener = logStatus) {
    this.#listener = listener;
  }

  set(status: Status | "closed", reason = ""): void {
    if (this.current === "closed") return;
    if (status === "live" && this.#wasStale) {
      this.#recovery ??= setTimeout(() => {
        this.#wasStale = false;
        this.set("live");
      }, RECOVERY_MS);
      return;
    }
    clearTimeout(this.#recovery);
    this.#recovery = undefined;
    this.#wasStale ||= status === "stale";
    if (status === this.current) return;
    this.current = status;
    if (status !== "closed") call(this.#listener, status, reason);
  }
}

/** Calls the user's function. What it throws is an uncaught error, as in an event listener, and stops no other watch. */
export function call<Args extends unknown[]>(listener: (...args: Args) => void, ...args: Args): void {
  try {
    listener(...args);
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
}
