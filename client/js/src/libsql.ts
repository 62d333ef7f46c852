/**
 * Lets each user of a web application read their own writes at any node through `@libsql/client`, with a bookmark in a cookie.
 *
 * ```ts
 * const db = createClient({ url, authToken, ...bookmarks });
 * app.use(bookmarkCookie());
 * ```
 *
 * `withSqliteCodes` gives that client's errors the codes that Prisma expects.
 *
 * @module
 */

import { AsyncLocalStorage } from "node:async_hooks";
import { CookieSession } from "./libsql/session.js";

export { withSqliteCodes } from "./libsql/codes.js";

const sessions = new AsyncLocalStorage<CookieSession>();

export interface CookieOptions {
  /** The default is `tidemark`. */
  name?: string;
  /** The default is `Path=/; Max-Age=3600; HttpOnly; SameSite=Lax`. */
  attributes?: string;
}

/** Options for `createClient` that send the current user's bookmark. Outside of the middleware, they send none. */
export const bookmarks = {
  fetch: (request: Request): Promise<Response> => (sessions.getStore() ?? new CookieSession("")).fetch(request),
  // The client starts a queued call in the context of the call that ended, which may be another user's. It takes 0 for 20.
  concurrency: Number.POSITIVE_INFINITY,
} as const;

/** Wraps a handler of web-standard requests, so that it keeps each user's bookmarks in a cookie. */
export function withBookmarkCookie<R extends Request, Rest extends unknown[]>(
  handler: (request: R, ...rest: Rest) => Response | Promise<Response>,
  options: CookieOptions = {},
): (request: R, ...rest: Rest) => Promise<Response> {
  return async (request, ...rest) => {
    const { session, setCookie } = begin(request.headers.get("cookie") ?? "", options);
    const response = await sessions.run(session, () => handler(request, ...rest));
    const cookie = setCookie();
    // An upgrade and a network error cannot be copied.
    if (!cookie || response.status < 200) return response;
    // The original may be immutable, as a redirect is, or shared between users.
    const copy = new Response(response.body, response);
    copy.headers.append("set-cookie", cookie);
    return copy;
  };
}

interface NodeRequest {
  headers: { cookie?: string | undefined };
  emit(...args: unknown[]): boolean;
}

interface NodeResponse {
  getHeader(name: string): unknown;
  setHeader(name: string, value: unknown): unknown;
  writeHead(...args: unknown[]): unknown;
}

/** Returns a middleware for Express and `node:http` that keeps each user's bookmarks in a cookie. */
export function bookmarkCookie(options: CookieOptions = {}) {
  return (request: NodeRequest, response: NodeResponse, next: () => void): void => {
    const { session, setCookie } = begin(request.headers.cookie ?? "", options);
    const [emit, writeHead] = [request.emit.bind(request), response.writeHead.bind(response)];
    // Listeners for the body would otherwise run in the context of the connection.
    request.emit = (...args) => sessions.run(session, () => emit(...args));
    // Node.js also calls this method if the application does not.
    response.writeHead = (...args) => {
      const cookie = setCookie();
      if (!cookie) return writeHead(...args);
      // Headers in the arguments would replace the cookie, so set them first.
      if (typeof args.at(-1) === "object") setHeaders(response, args.pop() ?? {});
      response.setHeader("set-cookie", [response.getHeader("set-cookie") ?? [], cookie].flat());
      return writeHead(...args);
    };
    sessions.run(session, next);
  };
}

/** Begins a session from a request's `Cookie` header. `setCookie` returns the response's header, if it needs one. */
function begin(header: string, options: CookieOptions) {
  const { name = "tidemark", attributes = "Path=/; Max-Age=3600; HttpOnly; SameSite=Lax" } = options;
  const pair = header.split(/;\s*/).find((pair) => pair.startsWith(`${name}=`));
  const session = new CookieSession(pair?.slice(name.length + 1) ?? "");
  return { session, setCookie: () => session.cookie && `${name}=${session.cookie}; ${attributes}` };
}

/** Sets headers in any form that `writeHead` takes: an object, pairs, or names and values in turn. */
function setHeaders(response: NodeResponse, headers: object): void {
  const list: unknown[] = Array.isArray(headers) ? headers : Object.entries(headers);
  const flat = Array.isArray(list[0]) ? list.flat() : list;
  const values = new Map<string, unknown>();
  for (let i = 0; i < flat.length; i += 2) {
    const name = String(flat[i]).toLowerCase();
    values.set(name, values.has(name) ? [values.get(name), flat[i + 1]].flat() : flat[i + 1]);
  }
  for (const [name, value] of values) response.setHeader(name, value);
}
