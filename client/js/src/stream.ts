/** What streams of changes and live queries have in common: their errors, and when they reconnect. */

import { TidemarkError } from "./error.js";
import type { Nodes } from "./nodes.js";

/** A node sends a heartbeat every 15 seconds. After this long without any message, the connection counts as cut. */
export const SILENCE_MAX_MS = 40_000;
const WAIT_MIN_MS = 50;
const WAIT_MAX_MS = 2000;
/** After a connection that lasted this long, the waits begin short again. */
const STEADY_MS = 5000;

/** A node's message that ends a stream, a socket, or with `id` one watch. */
export interface ErrorMessage {
  type: "error";
  id?: number;
  status: number;
  kind: string;
  message: string;
}

export interface StaleMessage {
  type: "stale";
  message: string;
}

export const isTemporary = (status: number): boolean => status === 429 || status >= 500;

export function failed(kind: string, reason: string): TidemarkError {
  return new TidemarkError("D1_ERROR", reason, { outcome: "failed", kind });
}

export function streamPath(database: string, route: "changes" | "live"): string {
  return `/tidemark/v1/databases/${encodeURIComponent(database)}/${route}`;
}

/** Growing waits between tries. Their jitter spreads the clients of a node that restarts. */
export class Backoff {
  #failures = 0;
  #triedAt = 0;

  /** Returns the milliseconds until the next try. The wait doubles once all nodes were tried. */
  next(nodes: Nodes, atLeast = 0): number {
    if (performance.now() - this.#triedAt > STEADY_MS) this.#failures = 0;
    const longest = Math.min(WAIT_MIN_MS * 2 ** Math.floor(this.#failures / nodes.count), WAIT_MAX_MS);
    const wait = Math.max((longest * (1 + Math.random())) / 2, atLeast);
    this.#failures += 1;
    this.#triedAt = performance.now() + wait;
    return wait;
  }
}
