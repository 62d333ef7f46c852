// What the console asks of its node. It asks nobody else.

import { decode, encode } from "../../../../client/js/src/values.js";

const TOKEN = "tidemark-token";
/** In the paths of D1's API. Any account is as good as another. */
const ACCOUNT = "console";

export const databasesPath = (rest = ""): string => `/client/v4/accounts/${ACCOUNT}/d1/database${rest}`;

/** What went wrong with a request, in the node's words if it had any. */
export class ApiError extends Error {
  readonly status: number;
  readonly kind: string | null;

  constructor(message: string, status: number, kind: string | null) {
    super(message);
    this.name = "ApiError";
    this.status = status;
    this.kind = kind;
  }
}

interface Sent {
  method?: string;
  headers?: Record<string, string>;
  body?: string;
  /** Milliseconds until the answer is given up. */
  wait?: number;
  /** Whether the answer has values without loss. */
  exact?: boolean;
  /** Gives the request up earlier. */
  stop?: AbortSignal;
}

interface Reply {
  status: number;
  headers: Headers;
  text: string;
  /** Milliseconds there and back. */
  took: number;
}

/** NULL, number, text, or, where these would lose something, a large integer or bytes. */
export type Value = null | number | string | bigint | Uint8Array;

/** What D1 says of one statement. */
export interface StatementResult {
  results?: { columns: string[]; rows: Value[][] };
  meta?: { changed_db?: boolean; changes?: number; duration?: number; timings?: { sql_duration_ms: number } };
}

export interface Ran {
  results: StatementResult[];
  took: number;
  bookmark: string | null;
  servedBy: { region: string; role: string; node: string } | null;
}

/** Called when a token is missing or wrong; resolves to whether there is another to try. */
let askForToken = async (_used: string | null): Promise<boolean> => false;

export function onTokenNeeded(ask: typeof askForToken): void {
  askForToken = ask;
}

export const token = {
  get: () => sessionStorage.getItem(TOKEN),
  set: (text: string) => sessionStorage.setItem(TOKEN, text),
  forget: () => sessionStorage.removeItem(TOKEN),
};

/** Sends a request and returns what came, whatever it is. Waits for a token when one is needed. */
export async function send(
  path: string,
  { method = "GET", headers = {}, body, wait = 10_000, stop }: Sent = {},
): Promise<Reply> {
  for (;;) {
    const used = token.get();
    const all = { ...headers };
    if (used) all.authorization = `Bearer ${used}`;
    const started = performance.now();
    // Not `AbortSignal.any`, which the older of the browsers lack that the console is built for.
    const end = new AbortController();
    const limit = setTimeout(() => end.abort(), wait);
    const stopped = () => end.abort();
    stop?.addEventListener("abort", stopped);
    let response: Response;
    let text: string;
    try {
      response = await fetch(path, { method, headers: all, body: body ?? null, cache: "no-store", signal: end.signal });
      text = await response.text();
    } catch {
      if (stop?.aborted) throw new ApiError("Stopped waiting. What writes may have taken effect", 0, "unknown");
      const silent = end.signal.aborted;
      throw new ApiError(silent ? "The node did not answer in time" : "The node cannot be reached", 0, "unreachable");
    } finally {
      clearTimeout(limit);
      stop?.removeEventListener("abort", stopped);
    }
    if (response.status === 401 && (await askForToken(used))) continue;
    return { status: response.status, headers: response.headers, text, took: performance.now() - started };
  }
}

/** Sends a request of which the answer is an envelope; returns its result. */
// biome-ignore lint/suspicious/noExplicitAny: each path has an answer of its own
export async function ask(path: string, options?: Sent): Promise<Reply & { result: any }> {
  const reply = await send(path, options);
  return { ...reply, result: opened(reply, options?.exact) };
}

function opened({ status, headers, text }: Reply, exact = false): unknown {
  let envelope: { success?: boolean; result: unknown; errors?: { message: string }[] };
  try {
    envelope = decode(text, exact ? "exact" : "d1") as typeof envelope;
  } catch {
    throw new ApiError(`The node answered ${status} with something unreadable`, status, null);
  }
  if (status >= 400 || envelope.success === false) {
    const message = envelope.errors?.[0]?.message ?? `The node answered ${status}`;
    throw new ApiError(message, status, headers.get("tidemark-failure"));
  }
  return envelope.result;
}

/** Runs SQL; returns D1's results with columns apart from rows, who answered, and the new bookmark. */
export async function run(
  database: string,
  sql: string,
  { params = [], bookmark, stop }: { params?: Value[]; bookmark?: string | null; stop?: AbortSignal } = {},
): Promise<Ran> {
  const sent: Record<string, string> = { "content-type": "application/json", "tidemark-values": "exact" };
  if (bookmark) sent["x-d1-bookmark"] = bookmark;
  const values = params.map((value) => encode(value, "exact"));
  const body = `{"sql":${JSON.stringify(sql)},"params":[${values.join()}]}`;
  const path = databasesPath(`/${encodeURIComponent(database)}/raw`);
  const options = { method: "POST", headers: sent, body, exact: true, wait: 40_000, ...(stop && { stop }) };
  const { result, headers, took } = await ask(path, options);
  return {
    results: result,
    took,
    bookmark: headers.get("x-d1-bookmark"),
    servedBy: served(headers.get("tidemark-served-by")),
  };
}

/** `WEUR/replica/dfd2…` taken apart. */
export function served(text: string | null): Ran["servedBy"] {
  const [region, role, node] = (text ?? "").split("/");
  return region && role && node ? { region, role, node } : null;
}
