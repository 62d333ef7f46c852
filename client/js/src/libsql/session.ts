/** One user's bookmarks, while the application answers one of that user's requests. */

import { isBookmark } from "../bookmark.js";

const BOOKMARK = "x-d1-bookmark";
/** The cookie keeps the databases that were written last. Without a limit, servers would refuse it for its size. */
const DATABASES_MAX = 8;
const NAME = /^[\w-]{1,128}$/;
/** Matches the JSON of every request but a `SELECT` outside of a transaction. Nodes of 0.4.0 do not report what wrote. */
const MAY_WRITE = /"baton":"|"type":"sequence"|"sql":"(?!(?: |\\[nrt])*select\b)/i;

export class CookieSession {
  /** The bookmarks by database, oldest entry first. Those from the cookie may be invalid. */
  readonly #kept: Map<string, string>;
  /** The databases that this session has written. */
  readonly #written = new Set<string>();

  constructor(cookie: string) {
    const entries = [...new URLSearchParams(cookie)];
    this.#kept = new Map(entries.filter(([name, bookmark]) => NAME.test(name) && isBookmark(bookmark)));
  }

  /** The new value of the cookie. Reads need none, so a slow one cannot replace the bookmark of a later write. */
  get cookie(): string | undefined {
    return this.#written.size > 0 ? String(new URLSearchParams([...this.#kept].slice(-DATABASES_MAX))) : undefined;
  }

  /** Sends a request of `@libsql/client`. */
  async fetch(request: Request): Promise<Response> {
    const [database, body] = [databaseOf(request), await request.text()];
    // Some versions of the client bring their own `Request`, which the runtime's `fetch` does not accept.
    const headers = new Headers([...request.headers]);
    const kept = this.#kept.get(database);
    if (kept) {
      // As `x-d1-bookmark`, it would replace the database's setting `reads`, and hide the writes that the cookie lacks.
      headers.set("tidemark-at-least", kept);
      // A node that does not know that header asks the leader instead.
      headers.set(BOOKMARK, "first-primary");
    }
    const response = await fetch(request.url, { method: request.method, headers, body: body || null });
    const [bookmark, wrote] = [response.headers.get(BOOKMARK), response.headers.get("tidemark-wrote")];
    if (bookmark) this.#note(database, bookmark, wrote ? wrote === "true" : MAY_WRITE.test(body));
    return response;
  }

  #note(database: string, bookmark: string, wrote: boolean): void {
    // After a write every answer counts, because that of a COMMIT has the transaction's bookmark. Answers may arrive out of order.
    const counts = this.#written.has(database) ? bookmark > (this.#kept.get(database) ?? "") : wrote;
    if (!counts) return;
    this.#written.add(database);
    this.#kept.delete(database);
    this.#kept.set(database, bookmark);
  }
}

/** The database's name, which is the same at every node. */
function databaseOf(request: Request): string {
  const { pathname, hostname } = new URL(request.url);
  return /\/db\/([^/]+)\//.exec(pathname)?.[1] ?? hostname.replace(/\..*/, "");
}
