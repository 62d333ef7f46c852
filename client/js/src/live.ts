/**
 * The one socket that carries the live queries of a database and its sessions. It is open while there is a watch.
 *
 * - A state is applied to all watches before any callback runs, so they all have the same bookmark.
 * - A new connection resumes each watch with its last bookmark and ETag. So no answer goes back, or comes twice.
 * - An id is never used for another query, so a late answer to a closed watch is ignored.
 * - A cut, silence, 429 and 5xx lead to the next node. So does a stale node, if there is another. Other errors are final.
 * - A mistake in one watch ends no other.
 */

import { type Bookmark, isBookmark, withoutJobNumber } from "./bookmark.js";
import { refused, type TidemarkError } from "./error.js";
import type { Nodes } from "./nodes.js";
import type { Status } from "./status.js";
import {
  Backoff,
  type ErrorMessage,
  failed,
  isTemporary,
  SILENCE_MAX_MS,
  type StaleMessage,
  streamPath,
} from "./stream.js";
import { Renewal, type TokenSource, tokenFrom } from "./token.js";
import { decode, type Form } from "./values.js";
import { type Answer, LiveQuery, type Query, type Watch } from "./watch.js";
import type { Dial, Socket } from "./websocket.js";

/** A message above 128 KiB would end the socket. This leaves room for a bookmark and an ETag. */
const WATCH_BYTES_MAX = (128 << 10) - 256;
/** JavaScript cannot send a WebSocket ping. A node answers this with a pong, or before 0.4.0 with an error for the unused id 0. */
const PING = '{"type":"ping","id":0}';
/** The silence before a ping, and the time for any message to follow it. */
const PING_AFTER_MS = 3000;
const PING_TIMEOUT_MS = 5000;

export interface LiveSettings {
  nodes: Nodes;
  dial: Dial;
  database: string;
  /** The path of an app's socket, which takes the place of the database's. */
  path?: string;
  token: string | undefined;
  form: Form;
  /** Milliseconds for connecting, and for `reach`. */
  deadline: number;
  /** Learns that all callbacks have seen a state. */
  onState?: (bookmark: string) => void;
  /** Learns which claims an app reads from its tokens. */
  onClaims?: (json: string) => void;
}

type State = { type: "state"; bookmark: string; answers: Answer[]; stale?: string };
type Message = State | StaleMessage | ErrorMessage | { type: "claims"; claims: string[] };
type Timer = ReturnType<typeof setTimeout>;

interface Entry {
  live: LiveQuery;
  session: Bookmark | undefined;
  backoff: Backoff;
  /** Sends the watch again after a temporary refusal. */
  retry?: Timer;
  /** Renews the watch's own token, if a function supplies that. */
  renewal: Renewal | undefined;
  end(error?: TidemarkError): void;
}

export class LiveSocket {
  readonly #settings: LiveSettings;
  readonly #entries = new Map<number, Entry>();
  readonly #backoff = new Backoff();
  #lastId = 0;
  #node = "";
  /** How many stale nodes it has left in a row. */
  #staleNodes = 0;
  #connection: AbortController | undefined;
  /** Set while the connection is open. */
  #socket: Socket | undefined;
  /** The newest bookmark that this connection has reported, or was asked to reach. */
  #reaching = "";
  /** Ends a silent connection, or begins the next one. It is unset only while nothing is watched. */
  #timer: Timer | undefined;
  /** Sends a ping, or ends the connection that did not answer it. */
  #pingTimer: Timer | undefined;
  /** No message before this time is followed by a ping. */
  #pingsResumeAt = 0;

  constructor(settings: LiveSettings) {
    this.#settings = settings;
  }

  /** Begins a watch, once `ready` has given the session its first bookmark. */
  watch(query: Query, session?: Bookmark, ready?: Promise<unknown>): Watch {
    const id = ++this.#lastId;
    const live = new LiveQuery(query);
    const unsubscribe = session?.subscribe((bookmark) => this.#reach(live, bookmark));
    const end = (error?: TidemarkError) => {
      if (live.status === "closed") return;
      unsubscribe?.();
      renewal?.stop();
      this.#remove(id);
      live.end(error);
    };
    const begin = () => {
      if (live.status === "closed") return;
      if (session?.newest) live.require(session.newest);
      this.#entries.set(id, { live, session, end, renewal, backoff: new Backoff() });
      if (this.#timer === undefined) this.#connect();
      else this.#send(live.message(id));
    };
    const { token: source } = query;
    const renewal = typeof source === "function" ? this.#renewal(id, live, source, begin) : undefined;
    const start = renewal ? () => live.status === "closed" || renewal.retry() : begin;
    if (new TextEncoder().encode(live.message(id)).length > WATCH_BYTES_MAX) {
      const text = `the SQL, parameters and token of a live query exceed the limit of ${WATCH_BYTES_MAX} bytes`;
      // `onError` may use the watch, so it must not run before that is returned.
      Promise.resolve(ready).then(() => end(failed("too_large", text)), end);
    } else if (ready) ready.then(start, end);
    else start();
    return {
      get status() {
        return live.status;
      },
      get bookmark() {
        return live.bookmark;
      },
      reach: async (wanted) => {
        const bookmark = withoutJobNumber(wanted ?? session?.newest ?? "");
        if (query.every !== undefined) throw refused("D1_ERROR", "a watch with 'every' cannot wait for a bookmark");
        if (bookmark !== "" && !isBookmark(bookmark)) throw refused("D1_ERROR", `'${bookmark}' is not a bookmark`);
        this.#reach(live, bookmark);
        await live.reached(bookmark, this.#settings.deadline);
      },
      close: () => end(),
    };
  }

  /** Replaces the socket's token. The watches continue. */
  renew(token: string): void {
    if (token === this.#settings.token) return;
    this.#settings.token = token;
    this.#send(JSON.stringify({ type: "token", token }));
  }

  /** Keeps the token of one watch valid. Each token begins the watch, unless the node has it already. */
  #renewal(id: number, live: LiveQuery, source: TokenSource, begin: () => void): Renewal {
    const renewal = new Renewal(async () => {
      const token = await tokenFrom(source, this.#settings.deadline).catch((error: TidemarkError) => error);
      if (live.status === "closed") return;
      if (typeof token !== "string") {
        if (!this.#entries.has(id)) live.reporter.set("offline", token?.message ?? "there is no token");
        return renewal.retry();
      }
      const isNew = token !== live.token;
      live.token = token;
      renewal.follow(token);
      if (!this.#entries.has(id)) begin();
      else if (isNew) this.#send(JSON.stringify({ type: "token", id, token }));
    });
    return renewal;
  }

  #reach(live: LiveQuery, bookmark: string): void {
    if (!live.require(bookmark) || !this.#socket || bookmark <= this.#reaching) return;
    this.#reaching = bookmark;
    this.#send(JSON.stringify({ type: "reach", bookmark }));
  }

  #remove(id: number): void {
    clearTimeout(this.#entries.get(id)?.retry);
    if (this.#entries.delete(id)) this.#send(JSON.stringify({ type: "unwatch", id }));
    // A program that replaces its only watch keeps the socket.
    queueMicrotask(() => this.#entries.size === 0 && this.#disconnect());
  }

  #send(text: string): void {
    try {
      this.#socket?.send(text);
    } catch {
      // The socket has closed, and its event follows.
    }
  }

  #connect(): void {
    const { nodes, dial, database, path = streamPath(database, "live"), form, deadline } = this.#settings;
    const opened = (socket: Socket) => {
      this.#socket = socket;
      this.#expect(SILENCE_MAX_MS);
      const token = this.#settings.token || undefined;
      this.#send(JSON.stringify({ type: "hello", token, values: "exact" }));
      for (const [id, { live }] of this.#entries) this.#send(live.message(id));
    };
    const ended = (reason: string) => this.#reconnect("offline", `${this.#node} ${reason}`);
    const received = (text: string) => {
      this.#expect(SILENCE_MAX_MS);
      this.#schedulePing();
      try {
        this.#receive(decode(text, form) as Message);
      } catch (error) {
        ended(`sent an unreadable message: ${error}`);
      }
    };
    this.#node = nodes.preferred;
    this.#connection = new AbortController();
    this.#expect(deadline);
    dial(this.#node + path, { opened, received, ended }, this.#connection.signal);
  }

  #expect(within: number): void {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#reconnect("offline", `${this.#node} was silent for ${within} ms`), within);
  }

  #schedulePing(): void {
    clearTimeout(this.#pingTimer);
    if (performance.now() < this.#pingsResumeAt) return;
    const giveUp = () => {
      // A large message on a slow link looks like silence too, so the next connection gets more time for it.
      this.#pingsResumeAt = performance.now() + SILENCE_MAX_MS;
      this.#reconnect("offline", `${this.#node} was silent for ${PING_AFTER_MS + PING_TIMEOUT_MS} ms`);
    };
    this.#pingTimer = setTimeout(() => {
      this.#pingTimer = setTimeout(giveUp, PING_TIMEOUT_MS);
      this.#send(PING);
    }, PING_AFTER_MS);
  }

  #receive(message: Message): void {
    switch (message.type) {
      case "state":
        this.#onState(message);
        break;
      case "claims":
        this.#settings.onClaims?.(JSON.stringify(message.claims));
        break;
      case "stale":
        this.#onStale(message.message);
        break;
      case "error":
        if (message.id === undefined) this.#onSocketError(message);
        else this.#onWatchError(message.id, message);
        break;
    }
  }

  #onState({ bookmark, answers, stale }: State): void {
    if (!stale) this.#staleNodes = 0;
    const byId = new Map(answers.map((answer) => [answer.id, answer]));
    if (bookmark > this.#reaching) this.#reaching = bookmark;
    for (const [id, { live }] of this.#entries) live.apply(bookmark, byId.get(id));
    for (const { live, session } of this.#entries.values()) if (live.bookmark) session?.observe(live.bookmark);
    for (const { live } of this.#entries.values()) live.deliver(stale);
    this.#settings.onState?.(bookmark);
  }

  /** If all nodes are stale, it stays with one for a heartbeat. Otherwise a new watch would get no answer. */
  #onStale(reason: string): void {
    const { count } = this.#settings.nodes;
    this.#staleNodes = (this.#staleNodes + 1) % (count + 1);
    if (count > 1 && this.#staleNodes > 0) this.#reconnect("stale", reason);
    else this.#setStatus("stale", reason);
  }

  #onSocketError({ status, kind, message }: ErrorMessage): void {
    // On a new connection each watch brings its own bookmark, so only those with a wrong one are refused.
    if (isTemporary(status) || kind.endsWith("_bookmark")) return void this.#reconnect("offline", message);
    // A callback may begin a new watch, which must get a new connection.
    const entries = [...this.#entries.values()];
    this.#disconnect();
    for (const { end } of entries) end(failed(kind, message));
  }

  #onWatchError(id: number, { status, kind, message }: ErrorMessage): void {
    const entry = this.#entries.get(id);
    if (!entry) return;
    if (status === 401 && entry.renewal) {
      this.#remove(id);
      entry.live.isAnswered = false;
      entry.renewal.retry();
      return void entry.live.reporter.set("offline", message);
    }
    if (!isTemporary(status)) return void entry.end(failed(kind, message));
    const { live, backoff } = entry;
    live.isAnswered = false;
    entry.retry = setTimeout(() => this.#send(live.message(id)), backoff.next(this.#settings.nodes));
    live.reporter.set("offline", message);
    // The socket stays as long as the node has not refused every watch.
    if ([...this.#entries.values()].every(({ live, retry }) => retry !== undefined && !live.isAnswered)) {
      this.#reconnect("offline", message);
    }
  }

  #reconnect(status: Status, reason: string): void {
    const { nodes } = this.#settings;
    this.#disconnect();
    nodes.disappointed(this.#node);
    this.#timer = setTimeout(() => this.#connect(), this.#backoff.next(nodes));
    this.#setStatus(status, reason);
  }

  #setStatus(status: Status, reason: string): void {
    for (const { live } of [...this.#entries.values()]) live.reporter.set(status, reason);
  }

  #disconnect(): void {
    clearTimeout(this.#timer);
    clearTimeout(this.#pingTimer);
    this.#connection?.abort();
    this.#timer = this.#connection = this.#socket = undefined;
    this.#reaching = "";
    for (const entry of this.#entries.values()) {
      clearTimeout(entry.retry);
      delete entry.retry;
      entry.live.isAnswered = false;
    }
  }
}
