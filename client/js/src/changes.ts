/**
 * The stream of changed rows, as JSON lines over `fetch`.
 *
 * The body is read only while the consumer waits, so a slow consumer fills no memory, and its time is not the node's
 * silence. A new connection begins at the cursor of the last whole line. So nothing is missed, or comes twice.
 */

import type { ChangeEvent } from "./change.js";
import { failure, thrown } from "./failure.js";
import type { Nodes } from "./nodes.js";
import { type StatusListener, StatusReporter } from "./status.js";
import {
  Backoff,
  type ErrorMessage,
  failed,
  isTemporary,
  SILENCE_MAX_MS,
  type StaleMessage,
  streamPath,
} from "./stream.js";
import { ANSWER_MAX, bounded, type Fetch } from "./transport.js";
import { markLong, untagged } from "./values.js";

/** Asks the node for an empty line at once, and then every 4 seconds. Nodes before 0.4.0 ignore the parameter. */
const ACCEPT = "application/x-ndjson; keepalive=true";
/** After this long without a byte, a connection that has had an empty line counts as dead. */
const KEEPALIVE_TIMEOUT_MS = 9000;

export interface ChangesOptions {
  /** A cursor, a bookmark, a time, `"snapshot"` for all rows first, or `"now"`, which is the default. */
  since?: string | Date | undefined;
  /** The loop ends at this bookmark. */
  until?: string | undefined;
  /** With `until`: one net change instead of each transaction. */
  net?: boolean | undefined;
  /** By default all tables. */
  tables?: readonly string[] | undefined;
  /** Makes the loop throw the signal's reason. */
  signal?: AbortSignal | undefined;
  /** Learns whether the stream is current. By default an outage is logged. */
  onStatus?: StatusListener | undefined;
}

export interface ChangesSettings {
  nodes: Nodes;
  fetch: Fetch;
  database: string;
  headers: Record<string, string>;
  /** Milliseconds after which a stream that has not begun is not tried again. */
  deadline: number;
}

type Message =
  | ({ type: "changes"; stale?: string } & ChangeEvent)
  | { type: "end" }
  | StaleMessage
  | (ErrorMessage & { wait?: number });

export async function* changes(settings: ChangesSettings, options: ChangesOptions): AsyncGenerator<ChangeEvent, void> {
  const reporter = new StatusReporter(options.onStatus);
  const { nodes, database, deadline } = settings;
  const { signal } = options;
  const query = queryOf(options);
  const backoff = new Backoff();
  const beginBy = performance.now() + deadline;
  let cursor: string | undefined;
  for (let tries = 1; ; tries += 1) {
    signal?.throwIfAborted();
    const node = nodes.preferred;
    let wait = 0;
    if (cursor !== undefined) query.set("since", cursor);
    for await (const message of messages(settings, node, `${streamPath(database, "changes")}?${query}`, signal)) {
      signal?.throwIfAborted();
      if (message.type === "end") return;
      if (message.type === "changes") {
        const { type: _, stale, ...event } = message;
        if (stale) reporter.set("stale", stale);
        else if (message.last || message.changes.length > 0) reporter.set("live");
        else reporter.set("stale", "the node is still reading the changes");
        if (message.cursor === cursor && message.changes.length === 0) continue;
        cursor = event.cursor;
        yield event;
      } else if (message.type === "stale") {
        reporter.set("stale", message.message);
        if (nodes.count > 1) break;
      } else if (message.type === "error") {
        const neverBegan = cursor === undefined && tries >= nodes.count && performance.now() > beginBy;
        if (!isTemporary(message.status) || neverBegan) throw failed(message.kind, message.message);
        reporter.set("offline", message.message);
        wait = message.wait ?? 0;
        break;
      }
    }
    nodes.disappointed(node);
    await sleep(backoff.next(nodes, wait), signal);
  }
}

function queryOf({ since = "now", until, net, tables }: ChangesOptions): URLSearchParams {
  return new URLSearchParams({
    since: since instanceof Date ? since.toISOString() : since,
    ...(until !== undefined && { until }),
    ...(net && { net: "true" }),
    ...(tables && { tables: JSON.stringify(tables) }),
  });
}

/** Yields the messages of one connection. However it fails or ends, the last one is an error. */
async function* messages(
  { fetch, headers }: ChangesSettings,
  node: string,
  path: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<Message> {
  const connection = new AbortController();
  const stop = () => connection.abort();
  let silenceMax = SILENCE_MAX_MS;
  const inTime = <T>(work: Promise<T>) => {
    const limit = setTimeout(() => connection.abort(new Error(`silent for ${silenceMax} ms`)), silenceMax);
    return work.finally(() => clearTimeout(limit));
  };
  signal?.addEventListener("abort", stop);
  let reason = "the stream was cut";
  try {
    const init = { headers: { ...headers, accept: ACCEPT }, signal: connection.signal };
    const response = await inTime(fetch(node + path, { ...init, redirect: "manual" }));
    if (!response.ok || !response.body) {
      const { status } = response;
      const { kind, reason, wait } = failure(status, response.headers, await inTime(bounded(response)));
      return yield { type: "error", status, kind, message: reason, wait };
    }
    const reader = response.body.getReader();
    for await (const line of lines(() => inTime(reader.read()))) {
      if (line === "") silenceMax = KEEPALIVE_TIMEOUT_MS;
      else yield parse(line);
    }
  } catch (error) {
    reason = thrown(error, true).reason;
  } finally {
    signal?.removeEventListener("abort", stop);
    stop();
  }
  yield { type: "error", status: 503, kind: "unavailable", message: `${node}: ${reason}` };
}

/** Yields whole lines. One that the end of the body cuts off is dropped. */
async function* lines(read: () => Promise<{ value?: Uint8Array | undefined }>): AsyncGenerator<string> {
  const decoder = new TextDecoder();
  let line = "";
  for (let { value } = await read(); value; { value } = await read()) {
    const [rest, ...next] = decoder.decode(value, { stream: true }).split("\n");
    line += rest;
    if (line.length > ANSWER_MAX) throw new Error(`an event exceeds the client's limit of ${ANSWER_MAX} bytes`);
    for (const start of next) {
      yield line;
      line = start;
    }
  }
}

/** Decodes the values of rows one by one: a row with a column named `base64` looks like a blob itself. */
function parse(line: string): Message {
  const message = JSON.parse(markLong(line));
  if (message.type !== "changes") return message;
  for (const { key, before, after, added } of message.changes) {
    for (const row of [key, before, after, added]) {
      if (typeof row === "object") for (const column in row) row[column] = untagged(row[column]);
    }
  }
  return message;
}

function sleep(ms: number, signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve) => {
    const wake = () => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", wake);
      resolve();
    };
    const timer = setTimeout(wake, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", wake);
  });
}
