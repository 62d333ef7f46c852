/** Tokens that a function of the program supplies, and their renewal before they expire. */

import { failed } from "./stream.js";
import { markLong } from "./values.js";

/** Returns the current token, or nothing if there is none, as when nobody is signed in. */
export type TokenSource = () => string | null | undefined | Promise<string | null | undefined>;

const WAIT_MIN_MS = 500;
const WAIT_MAX_MS = 3_600_000;
/** The longest wait after a failure, and while this machine's clock disagrees with the token. */
const DOUBT_WAIT_MAX_MS = 10_000;

/** Returns the claims of a token without verifying them. One that is no JSON Web Token has none. */
export function claimsOf(token: string): Record<string, unknown> {
  try {
    const bytes = atob((token.split(".")[1] ?? "").replace(/-/g, "+").replace(/_/g, "/"));
    const text = new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0)));
    // Rounding could make the ids of two organisations equal.
    return { ...JSON.parse(markLong(text)) };
  } catch {
    return {};
  }
}

/** Asks for a token, and gives up after `deadline` milliseconds. */
export async function tokenFrom(source: TokenSource, deadline: number): Promise<string | undefined> {
  let limit: ReturnType<typeof setTimeout> | undefined;
  const late = new Promise<never>((_, reject) => {
    limit = setTimeout(() => reject(new Error(`no answer within ${deadline} ms`)), deadline);
  });
  try {
    return (await Promise.race([source(), late])) || undefined;
  } catch (error) {
    throw failed("unauthenticated", `the function for the token has failed: ${error}`);
  } finally {
    clearTimeout(limit);
  }
}

/** Calls `renew` when three quarters of a token's remaining life have passed, and again after a failure. */
export class Renewal {
  readonly #renew: () => void;
  #timer: ReturnType<typeof setTimeout> | undefined;
  /** When the timer ends, by `performance.now()`. */
  #due = Number.POSITIVE_INFINITY;
  #failures = 0;
  #failedAt = 0;

  constructor(renew: () => void) {
    this.#renew = renew;
  }

  /** Plans the renewal of a token. A source may give the same token again, and is then asked sooner each time. */
  follow(token: string): void {
    const { exp, iat } = claimsOf(token);
    const left = typeof exp === "number" ? 1000 * exp - Date.now() : WAIT_MAX_MS;
    const life = typeof exp === "number" && typeof iat === "number" ? 1000 * (exp - iat) : WAIT_MAX_MS;
    const wait = left > 0 ? 0.75 * Math.min(left, life) : Math.min(life / 2, DOUBT_WAIT_MAX_MS);
    this.#plan(Math.min(Math.max(wait, WAIT_MIN_MS), WAIT_MAX_MS));
  }

  /** Plans another try, because there was no token or a node has refused it. The waits grow while that goes on. */
  retry(): void {
    if (performance.now() - this.#failedAt > 2 * DOUBT_WAIT_MAX_MS) this.#failures = 0;
    this.#failedAt = performance.now();
    this.#plan(Math.min(50 * 3 ** this.#failures++, DOUBT_WAIT_MAX_MS));
  }

  stop(): void {
    clearTimeout(this.#timer);
    this.#due = Number.POSITIVE_INFINITY;
  }

  /** An earlier plan stays. Each call of an app brings a token, and must not put off the next try of a refused query. */
  #plan(wait: number): void {
    const due = performance.now() + wait;
    if (due >= this.#due) return;
    this.stop();
    this.#due = due;
    this.#timer = setTimeout(() => {
      this.stop();
      this.#renew();
    }, wait);
  }
}
