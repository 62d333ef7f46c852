// What the console asks of its node. It asks nobody else.

import type { Age } from "../../../../client/js/src/age.js";
import { decode, encode } from "../../../../client/js/src/values.js";

const TOKEN = "tidemark-token";
/** In the paths of D1's API. Any account is as good as another. */
const ACCOUNT = "console";

export const databasesPath = (rest = ""): string => `/client/v4/accounts/${ACCOUNT}/d1/database${rest}`;

export const databasePath = (name: string, rest = ""): string => databasesPath(`/${encodeURIComponent(name)}${rest}`);

/** A question about a large database takes a while. The node's deadline ends a little before the wait. */
export const PATIENT = { wait: 120_000, headers: { "tidemark-deadline": "115s" } };

/** A restore or a copy of a large database takes a while. The node ends it if it stands still. */
export const OPEN_ENDED = { wait: 24 * 3_600_000, headers: {} };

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

  /** Whether a write may have taken effect all the same. */
  get mayHaveRun(): boolean {
    return this.status < 400 || this.status === 424 || this.status >= 500;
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
  /** The time since an earlier try that may have run. */
  age?: Age | undefined;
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
  meta?: {
    changed_db?: boolean;
    changes?: number;
    duration?: number;
    rows_read?: number;
    timings?: { sql_duration_ms: number };
  };
  /** The console sets this if more rows have changed than `meta.changes` counts. */
  changedMore?: boolean;
}

/** In a statement of a batch, a bigint is an INTEGER and every number is a REAL. */
export interface Statement {
  sql: string;
  params: Value[];
}

export interface RunOptions {
  params?: Value[];
  bookmark?: string | null;
  /** The statements read this past state. */
  at?: string;
  /** A write that is repeated under the same id takes effect once. */
  request?: string;
  stop?: AbortSignal;
  /** The time since an earlier try that may have run. */
  age?: Age | undefined;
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
  { method = "GET", headers = {}, body, wait = 10_000, stop, age }: Sent = {},
): Promise<Reply> {
  for (;;) {
    const used = token.get();
    if (age?.isTooOld) throw new ApiError("It is too late to send the request again", 0, "unknown");
    const all = { ...headers, ...age?.header() };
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
      // The path is relative, because a proxy may serve the node under a prefix.
      response = await fetch(`.${path}`, {
        method,
        headers: all,
        body: body ?? null,
        cache: "no-store",
        signal: end.signal,
      });
      age?.noteClock(response.headers);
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

/** Posts JSON, and returns the whole answer. */
export function postForAnswer(path: string, body: object, time: Sent): ReturnType<typeof ask> {
  const headers = { ...time.headers, "content-type": "application/json" };
  return ask(path, { ...time, method: "POST", headers, body: JSON.stringify(body) });
}

/** Posts JSON, and returns the result of the answer. */
export async function post<Result>(path: string, body: object = {}, time: Sent = PATIENT): Promise<Result> {
  return (await postForAnswer(path, body, time)).result;
}

function opened({ status, headers, text }: Reply, exact = false): unknown {
  let envelope: { success?: boolean; result: unknown; errors?: { message: string }[] };
  try {
    envelope = (exact ? decode(text, "exact") : JSON.parse(text)) as typeof envelope;
  } catch {
    throw new ApiError(`The node answered ${status} with something unreadable`, status, null);
  }
  if (status >= 400 || envelope.success === false) {
    const message = envelope.errors?.[0]?.message ?? `The node answered ${status}`;
    throw new ApiError(message, status, headers.get("tidemark-failure"));
  }
  return envelope.result;
}

/** Writes a parameter of a `Statement`. */
export const typedJson = (value: Value): string =>
  Number.isFinite(value) ? (value as number).toExponential() : encode(value, "exact");

/** Runs SQL; returns D1's results with columns apart from rows, who answered, and the new bookmark. */
export async function run(
  database: string,
  sql: string | Statement[],
  { params = [], bookmark, at, request, stop, age }: RunOptions = {},
): Promise<Ran> {
  const sent: Record<string, string> = { "content-type": "application/json", "tidemark-values": "exact" };
  if (bookmark) sent["x-d1-bookmark"] = bookmark;
  if (at) sent["tidemark-read"] = `at=${at}`;
  if (request) sent["tidemark-request-id"] = request;
  const exact = (value: Value) => encode(value, "exact");
  const json = (text: string, values: string[]) => `{"sql":${JSON.stringify(text)},"params":[${values.join()}]}`;
  const body =
    typeof sql === "string"
      ? json(sql, params.map(exact))
      : `{"batch":[${sql.map((one) => json(one.sql, one.params.map(typedJson))).join()}]}`;
  const path = databasePath(database, "/raw");
  const options = { method: "POST", headers: sent, body, exact: true, wait: 40_000, age, ...(stop && { stop }) };
  const { result, headers, took } = await ask(path, options);
  return {
    results: result,
    took,
    bookmark: headers.get("x-d1-bookmark"),
    servedBy: served(headers.get("tidemark-served-by")),
  };
}

/** Returns a random UUID. `crypto.randomUUID` is missing on pages without TLS. */
export function randomId(): string {
  const digits = Array.from(crypto.getRandomValues(new Uint8Array(30)), (byte) => (byte % 16).toString(16));
  return digits.join("").replace(/(.{8})(.{4})(.{3})(.{3})/, "$1-$2-4$3-8$4-");
}

/** `WEUR/replica/dfd2…` taken apart. */
export function served(text: string | null): Ran["servedBy"] {
  const [region, role, node] = (text ?? "").split("/");
  return region && role && node ? { region, role, node } : null;
}
