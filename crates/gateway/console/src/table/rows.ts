// The rows near the visible ones, fetched in blocks.
//
// A block beside a known one continues from that one's key, so scrolling skips and repeats nothing while others write.
// Any other block is found by an offset from the nearer end of the table.

import type { Reader, Row } from "./reader.js";

const BLOCK_ROWS = 200;
/** Blocks that are farther than this from the newest one are forgotten. */
const KEPT_DISTANCE = 10;
/** A block must be wanted for this long, so that dragging the scroll bar does not start a query at every step. */
const SETTLE_MS = 60;

const blockOf = (index: number) => Math.floor(Math.max(index, 0) / BLOCK_ROWS);

export class Rows {
  readonly reader: Reader;
  /** Until `isCounted`, this is the number of rows that are known to exist. */
  length = 0;
  isCounted = false;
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
    const counting = this.reader.count(this.#stop.signal).then(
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
    return before && this.reader.count(this.#stop.signal, [before]);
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
    this.#blocks.set(block, rows);
    if (rows.length < BLOCK_ROWS || !this.isCounted) {
      this.isCounted = rows.length < BLOCK_ROWS;
      this.length = Math.max(start + rows.length, this.isCounted ? 0 : this.length);
    }
    // Others have deleted rows, so the end is somewhere before this block.
    if (rows.length === 0 && block > 0) this.length = Math.min(start, await this.reader.count(signal));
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
    return reader.range("start", after ?? start, BLOCK_ROWS, signal);
  }
}
