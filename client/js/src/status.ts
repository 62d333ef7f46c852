/** Tells the user whether a stream or a watch is current. */

/**
 * - `live`: changes arrive as they happen.
 * - `stale`: the node has lost its source or is too busy, so newer writes may be missing.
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

  constructor(listener = logStatus) {
    this.#listener = listener;
  }

  set(status: Status | "closed", reason = ""): void {
    if (this.current === "closed" || status === this.current) return;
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
