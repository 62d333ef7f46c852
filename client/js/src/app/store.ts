/**
 * The live queries of one app, and the optimistic changes over them.
 *
 * - Equal queries share one watch.
 * - Listeners hear of a state only when all queries have it, so one render shows one state.
 * - An edit lies over a query until that query's answer has reached the bookmark of its write.
 * - Nothing of one user or organisation is shown to the next.
 */

import { Bookmark } from "../bookmark.js";
import { TidemarkError } from "../error.js";
import type { LiveSocket } from "../live.js";
import { call, type Status } from "../status.js";
import type { Watch } from "../watch.js";
import { type Edit, keepingIdentity, queryKey, type Rows, refusalOf, toJson } from "./rows.js";

/** What is known of a live query. It is the same object until something in it changes. */
export interface Snapshot<Row> {
  /** It is `undefined` before the first answer, and while the query fails. */
  readonly rows: readonly Row[] | undefined;
  readonly error: TidemarkError | undefined;
  readonly status: Status | "connecting" | "closed";
  /** Why the status is `stale` or `offline`. */
  readonly reason: string | undefined;
}

export const NO_ANSWER: Snapshot<never> = Object.freeze({
  rows: undefined,
  error: undefined,
  status: "connecting",
  reason: undefined,
});

interface Entry {
  name: string;
  args: string;
  /** Why the arguments cannot be sent, if they cannot. */
  refusal: TidemarkError | undefined;
  listeners: Set<() => void>;
  watch: Watch | undefined;
  /** The node's last answer, and the state in which it is true. */
  answer: Rows | undefined;
  bookmark: string;
  error: TidemarkError | undefined;
  status: Snapshot<never>["status"];
  reason: string | undefined;
  /** Whether the snapshot must be made anew. */
  isChanged: boolean;
  snapshot: Snapshot<Rows[number]>;
}

/** An optimistic change. It gets its bookmark when the write has committed. */
export interface Pending {
  edits: Edit[];
  /** Whether its write is of the user and the organisation that are shown. */
  isShown(): boolean;
  bookmark?: string;
}

export interface StoreEvents {
  /** Returns a socket for this token. It must call `onState` after each state. */
  open(token: string, onState: () => void): LiveSocket;
  /** A query waits for a valid token. `isRefused` says that a node did not accept the last one, or the query. */
  needsToken(isRefused: boolean): void;
  /** No query is left. */
  idle(): void;
}

export class Store {
  /** The newest state that this user has seen. */
  session = new Bookmark("");
  readonly #events: StoreEvents;
  readonly #entries = new Map<string, Entry>();
  readonly #pending = new Set<Pending>();
  /** It is set while there is a token that no node has refused. */
  #socket: LiveSocket | undefined;
  /** The newest token that a socket has had. Once that socket is gone, only `reopen` lets the token open another. */
  #tried: string | undefined;
  #isPublishDue = false;

  constructor(events: StoreEvents) {
    this.#events = events;
  }

  get isIdle(): boolean {
    return this.#entries.size === 0;
  }

  snapshot(key: string): Snapshot<Rows[number]> {
    return this.#entries.get(key)?.snapshot ?? NO_ANSWER;
  }

  /** Watches a query until the returned function is called. */
  subscribe(name: string, args: object, listener: () => void): () => void {
    const key = queryKey(name, args);
    let entry = this.#entries.get(key);
    if (!entry) {
      const refusal = refusalOf(name, args);
      entry = { name, args: toJson(args), refusal, listeners: new Set(), ...blank(), snapshot: NO_ANSWER };
      this.#entries.set(key, entry);
      if (this.#socket) this.#watch(entry, this.#socket);
      else this.#events.needsToken(false);
    }
    const [subscribed, own] = [entry, () => listener()];
    subscribed.listeners.add(own);
    return () => {
      subscribed.listeners.delete(own);
      // A component that takes the place of another keeps the answer.
      setTimeout(() => this.#dropIfUnused(key, subscribed));
    };
  }

  /** Takes the newest token of the same user, and begins the watches that have waited for one. */
  takeToken(token: string): void {
    // Each call brings the token, and must not repeat a refused one faster than the planned tries do.
    if (this.isIdle || (!this.#socket && token === this.#tried)) return;
    this.#tried = token;
    this.#socket ??= this.#events.open(token, () => this.#publish());
    this.#socket.renew(token);
    for (const entry of this.#entries.values()) if (!entry.watch) this.#watch(entry, this.#socket);
  }

  /** Lets the queries that a node has ended begin again with the next token. */
  reopen(): void {
    this.#tried = undefined;
    for (const entry of this.#entries.values()) if (entry.watch?.status === "closed") entry.watch = undefined;
  }

  /** Tells the queries that wait for a token why there is none. Their rows go, because the user may have signed out. */
  reportNoToken(error: TidemarkError): void {
    for (const entry of this.#entries.values()) {
      if (!entry.watch) this.#change(entry, { status: "offline", answer: undefined, error });
    }
  }

  /** Forgets all answers and bookmarks, and the edits of writes that have ended. The queries begin again with the next token. */
  clear(): void {
    this.#disconnect();
    this.#tried = undefined;
    this.session = new Bookmark("");
    for (const pending of this.#pending) if (pending.bookmark) this.#pending.delete(pending);
    for (const entry of this.#entries.values()) Object.assign(entry, blank());
    this.#publish();
  }

  addPending(edits: Edit[], isShown: () => boolean): Pending {
    const pending = { edits, isShown };
    this.#pending.add(pending);
    this.#touch(pending);
    return pending;
  }

  /** Keeps the edits until the queries reach `bookmark`. Without one the write has failed, and they go at once. */
  settle(pending: Pending, bookmark?: string): void {
    if (bookmark && pending.isShown()) pending.bookmark = bookmark;
    else this.#pending.delete(pending);
    this.#touch(pending);
  }

  #watch(entry: Entry, socket: LiveSocket): void {
    const { name, args, refusal } = entry;
    if (refusal) return void this.#change(entry, { status: "closed", error: refusal });
    const onResult = ({ results }: { results: Rows }) => this.#change(entry, { answer: results, error: undefined });
    const onStatus = (status: Status, reason?: string) => this.#change(entry, { status, reason });
    const onError = (error: TidemarkError) => this.#onError(entry, error);
    entry.watch = socket.watch({ name, args, onResult, onStatus, onError }, this.session);
  }

  #onError(entry: Entry, error: TidemarkError): void {
    const { kind = "", cause } = error;
    const reason = (cause as Error).message;
    if (kind.endsWith("_bookmark") || reason.includes("other claims")) {
      // The claims now lead to other rows, or the database was replaced.
      this.clear();
      this.#events.needsToken(true);
    } else if (kind === "unauthenticated") {
      this.#disconnect();
      for (const it of this.#entries.values()) {
        this.#change(it, { status: "offline", reason, error: it.answer ? undefined : error });
      }
      this.#events.needsToken(true);
    } else {
      const shown =
        kind === "sql" ? new TidemarkError(entry.name, reason, { outcome: "failed", kind: "failed" }) : error;
      const status = entry.watch?.status === "closed" ? "closed" : entry.status;
      this.#change(entry, { answer: undefined, error: shown, status });
      // The next token, a migration or a quieter moment may mend it.
      if (status === "closed") this.#events.needsToken(true);
    }
  }

  #disconnect(): void {
    this.#socket = undefined;
    for (const entry of this.#entries.values()) {
      entry.watch?.close();
      entry.watch = undefined;
    }
  }

  #dropIfUnused(key: string, entry: Entry): void {
    if (entry.listeners.size > 0 || this.#entries.get(key) !== entry) return;
    entry.watch?.close();
    this.#entries.delete(key);
    if (!this.isIdle) return;
    this.#socket = undefined;
    this.#events.idle();
  }

  #change(entry: Entry, fields: Partial<Entry>): void {
    Object.assign(entry, fields, { isChanged: true });
    if (this.#isPublishDue) return;
    this.#isPublishDue = true;
    queueMicrotask(() => this.#publish());
  }

  #touch({ edits }: Pending): void {
    for (const { query } of edits) {
      const entry = this.#entries.get(query);
      if (entry) entry.isChanged = true;
    }
    this.#publish();
  }

  /** Drops the edits that answers have reached, makes all snapshots anew, and only then tells the listeners. */
  #publish(): void {
    this.#isPublishDue = false;
    for (const entry of this.#entries.values()) entry.bookmark = entry.watch?.bookmark ?? entry.bookmark;
    for (const pending of this.#pending) {
      const { bookmark } = pending;
      if (bookmark === undefined) continue;
      pending.edits = pending.edits.filter(({ query }) => {
        // A query that begins later starts at the session's bookmark.
        const entry = this.#entries.get(query);
        if (entry && entry.bookmark < bookmark && entry.status !== "closed") return true;
        if (entry) entry.isChanged = true;
        return false;
      });
      if (pending.edits.length === 0) this.#pending.delete(pending);
    }
    const changed = [...this.#entries].filter(([key, entry]) => entry.isChanged && this.#renew(key, entry));
    for (const [, { listeners }] of changed) for (const listener of [...listeners]) call(listener);
  }

  /** Makes an entry's snapshot anew. Returns whether it differs. */
  #renew(key: string, entry: Entry): boolean {
    const { answer, error, status, snapshot: old } = entry;
    const reason = status === "stale" || status === "offline" ? entry.reason : undefined;
    const edits = [...this.#pending].flatMap(({ edits, isShown }) =>
      edits.filter(({ query }) => query === key && isShown()),
    );
    const edited = answer && edits.reduce((rows, edit) => edit.apply(rows), answer);
    const rows = edited && keepingIdentity(old.rows, edited);
    entry.isChanged = false;
    if (rows === old.rows && error === old.error && status === old.status && reason === old.reason) return false;
    entry.snapshot = Object.freeze({ rows, error, status, reason });
    return true;
  }
}

function blank() {
  return {
    watch: undefined,
    answer: undefined,
    bookmark: "",
    error: undefined,
    status: "connecting",
    reason: undefined,
    isChanged: true,
  } as const;
}
