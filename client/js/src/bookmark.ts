/** The newest state that a session has seen. */

import { refused } from "./error.js";

/** What a session may start from besides a bookmark. */
export type Constraint = "first-primary" | "first-unconstrained";

const BOOKMARK = /^[0-9a-f]{8}-[0-9a-f]{8}-[0-9a-f]{8}-[0-9a-f]{32}$/;

export const isBookmark = (text: string): boolean => BOOKMARK.test(text);

/** Removes the random number that follows the bookmark in the `at_bookmark` of an import or export. */
export const withoutJobNumber = (text: string): string => text.replace(/^(.{59})-[0-9a-f]{32}$/, "$1");

export class Bookmark {
  readonly #start: string;
  /** The greatest bookmark seen. Text order is age order. */
  #newest: string | null;
  readonly #listeners = new Set<(bookmark: string) => void>();

  constructor(start: string) {
    this.#start = withoutJobNumber(start.trim()) || "first-unconstrained";
    if (!/^[\x21-\x7e]+$/.test(this.#start)) {
      throw refused("D1_SESSION_ERROR", `'${start}' is neither a bookmark nor a constraint`);
    }
    // A text that is no bookmark could be greater than every real one and would then hide them all. It is sent
    // until the first answer, so that the node judges it.
    this.#newest = isBookmark(this.#start) ? this.#start : null;
  }

  /** `null` before the first answer of a session that did not start from a bookmark. */
  get newest(): string | null {
    return this.#newest;
  }

  /** What the next request asks for. */
  get constraint(): string {
    return this.#newest ?? this.#start;
  }

  /** Takes note of an answer's bookmark. Answers may arrive out of order, so the greatest counts. */
  observe(bookmark: string): void {
    if (!isBookmark(bookmark) || bookmark <= (this.#newest ?? "")) return;
    this.#newest = bookmark;
    for (const listener of this.#listeners) listener(bookmark);
  }

  /** Reports each newer bookmark, until the returned function is called. */
  subscribe(listener: (bookmark: string) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }
}
