// Keeps the grid up to date with two live queries: the blocks in sight, and the number of rows.
//
// The blocks are found by their first key, so a write elsewhere in a huge table costs them nothing. Whatever scans, such
// as the count, runs at an interval that grows with its cost. A grid that nobody sees watches nothing.

import { Bookmark } from "../../../../../client/js/src/bookmark.js";
import { LiveSocket } from "../../../../../client/js/src/live.js";
import { Nodes } from "../../../../../client/js/src/nodes.js";
import type { Query, Watch } from "../../../../../client/js/src/watch.js";
import { dialer } from "../../../../../client/js/src/websocket.js";
import { type Statement, token, typedJson, type Value } from "../api.js";
import { $, messageOf, say } from "../dom.js";
import { inSession, saw } from "../query.js";
import type { Changes } from "./changes.js";
import type { Grid } from "./grid.js";
import type { Rows, Span } from "./rows.js";

/** The grid takes new rows at most this often. */
const STEP_MS = 100;
/** A query that reads more rows than this does not run after every write. */
const CHEAP_ROWS_MAX = 20_000;
/** A scan rests this many times as long as it ran. */
const REST_FACTOR = 20;
/** This is the shortest interval of a query that the node will not run after every write. */
const REFUSED_SECONDS = 5;
const CONNECT_MS = 10_000;

const restSeconds = (ms: number) => Math.max(Math.ceil((ms * REST_FACTOR) / 1000), 1);

export class Follower {
  readonly #grid: Grid;
  readonly #rows: Rows;
  readonly #socket: LiveSocket;
  readonly #timer = setInterval(() => this.#step(), STEP_MS);
  #span: Span | undefined;
  #spanWatch: Watch | undefined;
  #countWatch: Watch | undefined;
  /** The interval of the span's query. With 0 it runs after every write. */
  #seconds: number;
  /** The grid has not taken these rows yet. */
  #values: Value[][] | undefined;
  #count: number | undefined;
  /** The count and the grid's length when they were last compared. They come from different states, and may differ. */
  #compared = "";
  #recountAt = 0;
  #hasAnswer = false;
  /** These are the reasons why the grid is not live. */
  readonly #troubles = { span: "", spanStatus: "", count: "", countStatus: "", place: "" };

  constructor(grid: Grid) {
    this.#grid = grid;
    this.#rows = grid.rows;
    const { reader, blockCost } = grid.rows;
    this.#seconds = blockCost.rows > CHEAP_ROWS_MAX ? restSeconds(blockCost.ms) : 0;
    this.#socket = new LiveSocket({
      // A proxy may serve the node under a prefix.
      nodes: new Nodes([new URL(".", location.origin + location.pathname).href]),
      dial: dialer(fetch),
      database: reader.database,
      token: token.get() ?? undefined,
      form: "exact",
      deadline: CONNECT_MS,
    });
    this.#step();
  }

  close(): void {
    clearInterval(this.#timer);
    this.#pause();
    for (const id of ["live", "live-notice"]) say($(id), "");
  }

  /** Whether the live query will show all of these edits, once they are saved. */
  covers(changes: Changes): boolean {
    if (!this.#span || this.#seconds > 0 || this.#spanWatch?.status !== "live" || changes.deletes) return false;
    const { start, limit } = this.#span;
    const rows = Array.from({ length: limit }, (_, index) => this.#rows.at(start + index));
    return rows.filter((row) => row && changes.of(row)).length === changes.size;
  }

  /** Waits until the grid shows the session's writes. Returns false if the live query fails. */
  async catchUp(): Promise<boolean> {
    for (let watch = this.#spanWatch; watch; watch = this.#spanWatch) {
      try {
        await watch.reach(inSession(this.#rows.reader.database));
        this.#step();
        return true;
      } catch {
        // A span that has moved meanwhile has a new watch.
        if (watch === this.#spanWatch) return false;
      }
    }
    return false;
  }

  #pause(): void {
    this.#watchSpan(undefined);
    this.#countWatch?.close();
    this.#countWatch = this.#count = undefined;
    this.#hasAnswer = false;
  }

  #step(): void {
    const [grid, rows, span, values] = [this.#grid, this.#rows, this.#span, this.#values];
    if (document.hidden || grid.view.clientHeight === 0) return void this.#pause();
    if (span && values) {
      const fresh = values.map((row) => rows.reader.row(row));
      if (grid.replace(span, fresh)) this.#values = undefined;
    }
    const wanted = rows.spanOf(grid.first, grid.last);
    if (wanted?.start !== span?.start || wanted?.limit !== span?.limit) this.#watchSpan(wanted);
    if (!this.#countWatch && rows.isCounted) {
      this.#countWatch = this.#watch("count", rows.reader.countQuery(), restSeconds(rows.countCost.ms), ([row]) => {
        this.#count = Number(row?.[0]);
      });
    }
    if (performance.now() >= this.#recountAt) void this.#recount();
    this.#show();
  }

  #watchSpan(span: Span | undefined): void {
    this.#spanWatch?.close();
    this.#span = span;
    this.#spanWatch = this.#values = undefined;
    if (!span) return;
    this.#spanWatch = this.#watch("span", this.#rows.queryOf(span), this.#seconds, (values) => {
      this.#values = values;
      this.#hasAnswer = true;
    });
  }

  #watch(part: "span" | "count", { sql, params }: Statement, seconds: number, take: (rows: Value[][]) => void): Watch {
    const { database } = this.#rows.reader;
    const query: Query = {
      sql,
      params: params.map(typedJson),
      every: seconds > 0 ? `${seconds}s` : undefined,
      onResult: ({ rows, bookmark }) => {
        saw(database, bookmark);
        this.#troubles[part] = "";
        take(rows as Value[][]);
      },
      onStatus: (status, reason) => {
        this.#troubles[`${part}Status`] = status === "live" ? "" : `${reason}. Trying again.`;
      },
      onError: ({ kind, cause }) => {
        // The grid's query is well formed, so it can only lack an interval.
        if (seconds === 0 && kind === "bad_request") {
          this.#seconds = Math.max(restSeconds(this.#rows.blockCost.ms), REFUSED_SECONDS);
          this.#watchSpan(this.#span);
        } else if (kind === "too_large") {
          this.#troubles[part] = "they are too large to follow. Refresh to see changes.";
        } else this.#fail(part, cause);
      },
    };
    return this.#socket.watch(query, new Bookmark(inSession(database)));
  }

  #fail(part: "span" | "count" | "place", error: unknown): void {
    this.#troubles[part] = `${messageOf(error)}. Refresh to try again.`;
  }

  /** Takes a new count. Rows that came or went above the span give it other numbers. */
  async #recount(): Promise<void> {
    const [rows, span, count] = [this.#rows, this.#span, this.#count];
    if (!span || count === undefined || !this.#spanWatch?.bookmark || this.#values) return;
    if (this.#compared === `${count} ${rows.length}`) return;
    this.#recountAt = Infinity;
    try {
      const moved = count === rows.length ? undefined : await rows.relocate(span);
      if (span !== this.#span) return;
      if (!moved) rows.setCount(count, span);
      else if (this.#grid.replace(moved, moved.rows, count)) {
        this.#watchSpan(rows.spanOf(this.#grid.first, this.#grid.last));
      } else return;
      this.#compared = `${count} ${rows.length}`;
      this.#troubles.place = "";
    } catch (error) {
      this.#fail("place", error);
    } finally {
      this.#recountAt = performance.now() + 1000 * restSeconds(rows.placeCost.ms);
    }
  }

  #show(): void {
    const trouble = Object.values(this.#troubles).find(Boolean) ?? "";
    let text = this.#seconds > 0 ? `Live, every ${this.#seconds} s` : "Live";
    if (this.#values && this.#grid.isEditing) text = "Paused while you edit";
    if (!this.#hasAnswer) text = "Connecting";
    if (trouble) text = "Not live";
    say($("live"), text);
    $("live").classList.toggle("on", text.startsWith("Live"));
    $("live").classList.toggle("off", trouble !== "");
    say($("live-notice"), trouble && `These rows may be out of date: ${trouble}`);
  }
}
