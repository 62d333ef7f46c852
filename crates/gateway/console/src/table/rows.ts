// The rows near the visible ones, fetched in blocks.
//
// A block beside a known one continues from that one's key, so scrolling skips and repeats nothing while others write.
// Any other block is found by an offset from the nearer end of the table.

import type { Statement } from "../api.js";
import { type Cost, cellOf, type Reader, type Row } from "./reader.js";
import { isSame } from "./values.js";

const BLOCK_ROWS = 200;
/** Blocks that are farther than this from the newest one are forgotten. */
const KEPT_DISTANCE = 10;
/** A block must be wanted for this long, so that dragging the scroll bar does not start a query at every step. */
const SETTLE_MS = 60;
/** A span reaches this far below the visible rows, so that it still has them after insertions above. */
const MARGIN_ROWS = 50;

/** Adjacent whole blocks, of which a live query reports the rows. */
export interface Span {
  start: number;
  limit: number;
}

const blockOf = (index: number) => Math.floor(Math.max(index, 0) / BLOCK_ROWS);

export class Rows {
  readonly reader: Reader;
  /** Until `isCounted`, this is the number of rows that are known to exist. */
  length = 0;
  isCounted = false;
  /** These are the costs of the first block, of the count, and of finding a row's place. */
  readonly blockCost: Cost = { rows: 0, ms: 0 };
  readonly countCost: Cost = { rows: 0, ms: 0 };
  readonly placeCost: Cost = { rows: 0, ms: 0 };
  onChange = () => {};
  onFailure = (_error: unknown) => {};
  readonly #blocks = new Map<number, Row[]>();
  readonly #stop = new AbortController();
  #wanted: number[] = [];
  #loading: { block: number; stop: AbortController } | undefined;

  constructor(reader: Reader) {
    this.reader = reader;
  }

  /** Fetches the rows around `index`. The first rows do not wait for the count. */
  async open(index: number): Promise<void> {
    await this.#load(0);
    if (this.isCounted) return;
    const counting = this.reader.count(this.#stop.signal, [], this.countCost).then(
      (count) => {
        this.length = count;
        this.isCounted = true;
        this.onChange();
      },
      // A view may take too long to count. The length then grows as the user scrolls.
      () => {},
    );
    if (index < BLOCK_ROWS / 2) return;
    await counting;
    await this.#load(blockOf(Math.min(index, this.length - 1)));
  }

  close(): void {
    this.onChange = this.onFailure = () => {};
    this.#stop.abort();
    this.#loading?.stop.abort();
  }

  at(index: number): Row | undefined {
    return this.#blocks.get(blockOf(index))?.[index % BLOCK_ROWS];
  }

  /** Finds the place of a row in the order. */
  async indexOf(row: Row): Promise<number | undefined> {
    const before = this.reader.beyond(row, "before");
    return before && this.reader.count(this.#stop.signal, [before], this.placeCost);
  }

  /** Returns the span around these rows, once its first block is loaded. */
  spanOf(first: number, last: number): Span | undefined {
    const start = blockOf(first) * BLOCK_ROWS;
    if (!this.#blocks.has(blockOf(first))) return undefined;
    return { start, limit: (blockOf(Math.max(first, last) + MARGIN_ROWS) + 1) * BLOCK_ROWS - start };
  }

  queryOf({ start, limit }: Span): Statement {
    const from = start > 0 ? this.reader.beyond(this.at(start), "from") : undefined;
    return this.reader.rangeQuery("start", from ?? start, limit);
  }

  /** Reads the blocks around a span's rows, if these now have other numbers. */
  async relocate(span: Span): Promise<(Span & { rows: Row[] }) | undefined> {
    const { reader } = this;
    const row = span.start > 0 ? this.at(span.start) : undefined;
    const [before, from] = [reader.beyond(row, "before"), reader.beyond(row, "from")];
    const index = row && (await this.indexOf(row));
    if (!before || !from || index === undefined || index === span.start) return undefined;
    const limit = span.limit + BLOCK_ROWS;
    const above = await reader.range("end", before, index % BLOCK_ROWS, this.#stop.signal);
    const below = await reader.range("start", from, limit - above.length, this.#stop.signal);
    return { start: blockOf(index) * BLOCK_ROWS, limit, rows: [...above, ...below] };
  }

  /** Takes the rows of a span. With a `count`, all rows have new numbers. An unchanged row stays the same object. */
  replace({ start, limit }: Span, fresh: Row[], count?: number): void {
    const known = new Map([...this.#blocks.values()].flat().map((row) => [row.id, row]));
    const rows = fresh.map((row, index) => {
      const old = row.id ? known.get(row.id) : this.at(start + index);
      return old && [...row.cells].every(([name, cell]) => isSame(cell, cellOf(old, name))) ? old : row;
    });
    const end = start + rows.length;
    const hasEnd = rows.length < limit;
    // Later blocks continue from the span's last row. An empty span does not tell where the table ends.
    const isOutdated = (block: number) => block >= blockOf(start) || count !== undefined || rows.length === 0;
    if (hasEnd || count !== undefined || rows.at(-1) !== this.at(end - 1)) {
      for (const block of this.#blocks.keys()) if (isOutdated(block)) this.#blocks.delete(block);
    }
    if (this.#loading && isOutdated(this.#loading.block)) {
      this.#loading.stop.abort();
      this.#loading = undefined;
    }
    for (let from = 0; from === 0 || from < rows.length; from += BLOCK_ROWS) {
      this.#blocks.set(blockOf(start + from), rows.slice(from, from + BLOCK_ROWS));
    }
    this.length = hasEnd ? end : Math.max(count ?? this.length, end);
    this.isCounted ||= hasEnd;
  }

  /** Takes a count, unless the span has the end of the table: its rows are newer. */
  setCount(count: number, { start, limit }: Span): void {
    if (!this.at(start + limit - 1) || count === this.length) return;
    this.length = Math.max(count, start + limit);
    for (const block of this.#blocks.keys()) if (block >= blockOf(start + limit)) this.#blocks.delete(block);
    this.onChange();
  }

  /** Fetches these rows and some around them, block by block. It gives up a block that is no longer wanted. */
  async want(first: number, last: number): Promise<void> {
    this.#wanted = [first, last, last + BLOCK_ROWS / 2, first - BLOCK_ROWS / 2].map(blockOf);
    if (this.#loading && this.#wanted.includes(this.#loading.block)) return;
    this.#loading?.stop.abort();
    this.#loading = undefined;
    const block = this.#missing();
    if (block === undefined) return;
    const stop = new AbortController();
    this.#loading = { block, stop };
    try {
      await new Promise((done) => setTimeout(done, SETTLE_MS));
      stop.signal.throwIfAborted();
      await this.#load(block, stop.signal);
      this.#loading = undefined;
      // The grid draws the rows, and then asks for what is still missing.
      this.onChange();
    } catch (error) {
      // The block is not tried again until the user refreshes, or scrolls away and back.
      if (!stop.signal.aborted) this.onFailure(error);
    }
  }

  #missing(): number | undefined {
    if (this.#stop.signal.aborted) return undefined;
    const exists = (block: number) => !this.isCounted || block * BLOCK_ROWS < this.length;
    return this.#wanted.find((block) => !this.#blocks.has(block) && exists(block));
  }

  async #load(block: number, signal = this.#stop.signal): Promise<void> {
    const start = block * BLOCK_ROWS;
    const rows = await this.#fetch(start, signal);
    signal.throwIfAborted();
    this.#blocks.set(block, rows);
    if (rows.length < BLOCK_ROWS || !this.isCounted) {
      this.isCounted = rows.length < BLOCK_ROWS;
      this.length = Math.max(start + rows.length, this.isCounted ? 0 : this.length);
    }
    // Others have deleted rows, so the end is somewhere before this block.
    if (rows.length === 0 && block > 0)
      this.length = Math.min(start, await this.reader.count(signal, [], this.countCost));
    for (const other of this.#blocks.keys()) {
      if (Math.abs(other - block) > KEPT_DISTANCE) this.#blocks.delete(other);
    }
  }

  async #fetch(start: number, signal: AbortSignal): Promise<Row[]> {
    const { reader, length } = this;
    const after = reader.beyond(this.at(start - 1), "after");
    const before = reader.beyond(this.at(start + BLOCK_ROWS), "before");
    const isNearEnd = this.isCounted && reader.key.length > 0 && start > length / 2;
    if (start > 0 && !after && (before || isNearEnd)) {
      const limit = Math.min(BLOCK_ROWS, length - start);
      const rows = await reader.range("end", before ?? length - start - limit, limit, signal);
      if (rows.length === limit) return rows;
    }
    return reader.range("start", after ?? start, BLOCK_ROWS, signal, start === 0 ? this.blockCost : undefined);
  }
}
