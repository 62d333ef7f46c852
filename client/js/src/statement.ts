/** A statement with its values, ready to run: D1's `D1PreparedStatement`. */

import { refused } from "./error.js";
import { type Element, objects, type Result } from "./result.js";
import { forgotten, type Target } from "./target.js";
import { encode, type Form, roundingOf } from "./values.js";
import type { LiveResult, Watch, WatchArgument } from "./watch.js";

/** What `run` reports when all that is left to know is that it took effect. */
const NOTHING_KNOWN = {
  duration: 0,
  size_after: 0,
  rows_read: 0,
  rows_written: 0,
  last_row_id: 0,
  changed_db: true,
  changes: 0,
};

export class Statement {
  readonly #target: Target;
  readonly #sql: string;
  /** JSON of each value, as it was when it was bound. */
  readonly #params: readonly string[];

  /** @internal */
  constructor(target: Target, sql: string, params: readonly string[] = []) {
    this.#target = target;
    this.#sql = sql;
    this.#params = params;
  }

  /** The same statement with these values for its parameters, in order. */
  bind(...values: unknown[]): Statement {
    const rounding = values.map(roundingOf).find(Boolean);
    if (rounding) throw refused("D1_TYPE_ERROR", `a parameter is ${rounding}`);
    const { form } = this.#target;
    return new Statement(
      this.#target,
      this.#sql,
      values.map((value) => encode(value, form)),
    );
  }

  /** All rows, as objects by column name. */
  all<T = Record<string, unknown>>(): Promise<Result<T>> {
    return this.#send((element) => objects<T>(element));
  }

  /** Runs it for its effect. There are rows nevertheless, if the statement gives some. */
  run<T = Record<string, unknown>>(): Promise<Result<T>> {
    return this.#target.send("query", this.json(this.#target.form), ([element]) =>
      element === undefined ? { success: true, results: [], meta: { ...NOTHING_KNOWN } } : objects<T>(element),
    );
  }

  /** One column of the first row, or the first row; `null` if there is none. The statement runs unchanged. */
  first<T = unknown>(column: string): Promise<T | null>;
  first<T = Record<string, unknown>>(): Promise<T | null>;
  first(column?: string): Promise<unknown> {
    return this.#send((element) => {
      const [row] = objects<Record<string, unknown>>(element).results;
      if (row === undefined) return null;
      if (column === undefined) return row;
      if (!Object.hasOwn(row, column)) throw refused("D1_COLUMN_NOTFOUND", `Column not found (${column})`);
      return row[column];
    });
  }

  /** The rows as arrays, columns of the same name included; behind their names, if asked for. */
  raw<T = unknown[]>(options: { columnNames: true }): Promise<[string[], ...T[]]>;
  raw<T = unknown[]>(options?: { columnNames?: false }): Promise<T[]>;
  raw(options?: { columnNames?: boolean }): Promise<unknown[]> {
    return this.#send(({ results }) => (options?.columnNames ? [results.columns, ...results.rows] : results.rows));
  }

  /** Calls back with the whole answer, and again whenever it changes, until the watch is closed. */
  watch<T = Record<string, unknown>>(callback: (result: LiveResult<T>) => void, options: WatchArgument = {}): Watch {
    if (typeof callback !== "function") throw refused("D1_ERROR", "watch: the first argument must be a function");
    const onResult = callback as (result: LiveResult) => void;
    return this.#target.watch({ ...options, sql: this.#sql, params: this.#params, onResult });
  }

  /**
   * The statement as a node reads it.
   *
   * @internal
   */
  json(form: Form): string {
    if (form !== this.#target.form) {
      const reason = `a statement with values '${this.#target.form}' cannot run in a database with '${form}'`;
      throw refused("D1_ERROR", reason);
    }
    return `{"sql":${JSON.stringify(this.#sql)},"params":[${this.#params.join()}]}`;
  }

  #send<T>(read: (element: Element) => T): Promise<T> {
    return this.#target.send("query", this.json(this.#target.form), ([element], request) => {
      if (element === undefined) throw forgotten(request);
      return read(element);
    });
  }
}
