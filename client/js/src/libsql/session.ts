/** One user's bookmarks, while the application answers one of that user's requests. */

import { isBookmark } from "../bookmark.js";

const HEADER = "x-d1-bookmark";
/** The cookie keeps the databases that were written last. Without a limit, servers would refuse it for its size. */
const DATABASES_MAX = 8;
const NAME = /^[\w-]{1,128}$/;
/** Matches the JSON of every request but a `SELECT` outside of a transaction. */
const MAY_WRITE = /"baton":"|"type":"sequence"|"sql":"(?!(?: |\\[nrt])*select\b)/i;
const PROBE = JSON.stringify({ requests: [{ type: "execute", stmt: { sql: "SELECT 1" } }, { type: "close" }] });

export class CookieSession {
  /** The cookie's bookmarks by database, oldest entry first. A node may refuse any of them. */
  readonly #kept: Map<string, string>;
  /** The newest bookmark of each database that has answered. */
  readonly #seen = new Map<string, string>();
  #hasChanged = false;

  constructor(cookie: string) {
    const entries = [...new URLSearchParams(cookie)];
    this.#kept = new Map(entries.filter(([name, bookmark]) => NAME.test(name) && isBookmark(bookmark)));
  }

  /** The new value of the cookie, if it needs one. */
  get cookie(): string | undefined {
    return this.#hasChanged ? String(new URLSearchParams([...this.#kept].slice(-DATABASES_MAX))) : undefined;
  }

  /** Sends a request of `@libsql/client`. A request that may write is sent only once. */
  async fetch(request: Request): Promise<Response> {
    const [database, body] = [databaseOf(request), await request.text()];
    const mayWrite = MAY_WRITE.test(body);
    // A node refuses a bookmark at BEGIN as the error of one statement among others. So try the cookie on a read first.
    if (mayWrite && this.#kept.has(database) && !this.#seen.has(database)) {
      await (await this.#read(database, request, PROBE)).arrayBuffer();
    }
    if (!mayWrite) return this.#read(database, request, body);
    const response = await this.#send(database, request, body);
    this.#keep(database);
    return response;
  }

  /** Leaves a valid cookie alone, so that the answer to a slow read cannot replace the bookmark of a later write. */
  async #read(database: string, request: Request, body: string): Promise<Response> {
    const first = await this.#send(database, request, body);
    if (first.status !== 400 || !this.#kept.has(database)) return first;
    // The bookmark may be damaged, lost, or of a deleted database. The leader has every write that still exists.
    await first.arrayBuffer();
    const second = await this.#send(database, request, body, "first-primary");
    this.#keep(database);
    return second;
  }

  async #send(database: string, request: Request, body: string, constraint?: string): Promise<Response> {
    // Some versions of the client bring their own `Request`, which the runtime's `fetch` does not accept.
    const headers = new Headers([...request.headers]);
    const wanted = constraint ?? this.#seen.get(database) ?? this.#kept.get(database);
    if (wanted) headers.set(HEADER, wanted);
    const response = await fetch(request.url, { method: request.method, headers, body: body || null });
    const bookmark = response.headers.get(HEADER) ?? "";
    // Answers may arrive out of order, and newer bookmarks sort after older ones.
    if (bookmark > (this.#seen.get(database) ?? "")) this.#seen.set(database, bookmark);
    return response;
  }

  #keep(database: string): void {
    const bookmark = this.#seen.get(database);
    if (!bookmark || bookmark === this.#kept.get(database)) return;
    this.#kept.delete(database);
    this.#kept.set(database, bookmark);
    this.#hasChanged = true;
  }
}

/** The database's name, which is the same at every node. */
function databaseOf(request: Request): string {
  const { pathname, hostname } = new URL(request.url);
  return /\/db\/([^/]+)\//.exec(pathname)?.[1] ?? hostname.replace(/\..*/, "");
}
