// The queries that read the rows of a table.

import { randomId, run, type Statement, type Value } from "../api.js";
import { inSession, saw } from "../query.js";
import { isReadOnly } from "../rights.js";
import { named, primaryKey, type Table } from "../schema.js";
import { quoted } from "../sql.js";
import { ALIAS, conditionsOf, qualified, type Selection } from "./selection.js";
import { asParam, type Cell, isExact, literal } from "./values.js";

/** Of a larger value, the grid fetches only the start. */
const CELL_BYTES_MAX = 1024;
const START_CHARACTERS = 120;
/** For an OFFSET, SQLite sorts in a B-tree. Far into a table, numbering the rows is several times faster. */
const SORTED_OFFSET_MAX = 20_000;
/** The description of a large value begins with this text, which no stored value does. */
const LARGE = randomId();
/** A node allows one of these numbers of columns in a result. Such a table leaves no room for its rowid. */
const COLUMN_LIMITS = [100, 2000];

export interface Row {
  /** This is the condition that finds the row, as a person reads it. A row that nothing identifies has none. */
  id: string | null;
  cells: Map<string, Cell>;
}

/** A query notes here how many rows it read, and how long SQLite worked. */
export interface Cost {
  rows: number;
  ms: number;
}

export const cellOf = (row: Row, column: string): Cell => row.cells.get(column) ?? null;

export function where(conditions: Statement[]): Statement {
  const sql = conditions.length > 0 ? ` WHERE ${conditions.map(({ sql }) => sql).join(" AND ")}` : "";
  return { sql, params: conditions.flatMap(({ params }) => params) };
}

/** Returns the columns that identify a row: the primary key if it cannot be NULL, and otherwise the rowid. */
function keyOf(table: Table): string[] {
  if (table.kind === "view") return [];
  const key = primaryKey(table);
  const isRowid = !table.indexes.some(({ primary }) => primary);
  if (key.length > 0 && (isRowid || table.columns.every((column) => column.key === 0 || column.notNull))) return key;
  const rowid = ["rowid", "_rowid_", "oid"].find((name) => !named(table.columns, name));
  return rowid && !COLUMN_LIMITS.includes(table.columns.length) ? [rowid] : key;
}

export class Reader {
  readonly database: string;
  readonly table: Table;
  readonly selection: Selection;
  readonly key: string[];
  readonly from: string;
  readonly #names: string[];
  readonly #order: string[];

  constructor(database: string, table: Table, selection: Selection) {
    this.database = database;
    this.table = table;
    this.selection = selection;
    this.key = keyOf(table);
    this.from = `FROM ${quoted(table.name)} AS ${ALIAS}`;
    this.#names = [...new Set([...table.columns.map(({ name }) => name), ...this.key])];
    this.#order = [...new Set([...(selection.sort === null ? [] : [selection.sort]), ...this.key])];
  }

  /** Says why the rows cannot be changed, if that is so. */
  get readOnly(): string | null {
    if (this.selection.at) return "The past is read-only.";
    if (this.table.kind === "view") return "A view is read-only.";
    if (this.table.kind === "shadow") return "This table belongs to a search index, and is read-only.";
    return isReadOnly() ? "Your token may only read." : null;
  }

  /** Counts the selected rows that also meet `more`. */
  async count(stop: AbortSignal, more: Statement[], cost: Cost): Promise<number> {
    return Number((await this.#ask(this.countQuery(more), stop, cost))[0]?.[0]);
  }

  countQuery(more: Statement[] = []): Statement {
    const { sql, params } = where([...conditionsOf(this.table, this.selection), ...more]);
    return { sql: `SELECT count(*) ${this.from}${sql}`, params };
  }

  /** Reads `limit` rows, after skipping rows from the start or from the end. They come in the order shown. */
  async range(from: "start" | "end", skip: number | Statement, limit: number, stop: AbortSignal, cost?: Cost) {
    const rows = (await this.#ask(this.rangeQuery(from, skip, limit), stop, cost)).map((values) => this.row(values));
    return from === "end" ? rows.reverse() : rows;
  }

  rangeQuery(from: "start" | "end", skip: number | Statement, limit: number): Statement {
    const [more, offset] = typeof skip === "number" ? [[], skip] : [[skip], 0];
    const { sql, params } = where([...conditionsOf(this.table, this.selection), ...more]);
    const direction = this.selection.descending === (from === "start") ? " DESC" : "";
    const terms = this.#order.map((name) => qualified(name) + direction).join(", ");
    const order = terms && ` ORDER BY ${terms}`;
    let rest = `${sql}${order} LIMIT ${limit} OFFSET ${offset}`;
    if (this.selection.sort !== null && this.key.length > 0) {
      // It is faster to sort keys than whole rows.
      const key = this.key.map(qualified).join(", ");
      const names = this.key.map((_, index) => `key${index}`).join(", ");
      const numbered = `WITH tidemark_places (${names}, place) AS
        (SELECT ${key}, row_number() OVER (${order}) ${this.from}${sql})
        SELECT ${names} FROM tidemark_places WHERE place > ${offset} LIMIT ${limit}`;
      const keys = offset > SORTED_OFFSET_MAX ? numbered : `SELECT ${key} ${this.from}${rest}`;
      rest = ` WHERE (${key}) IN (${keys})${order}`;
    }
    return this.#select({ sql: rest, params }, CELL_BYTES_MAX);
  }

  /** Returns the condition for the rows on one side of `row`, if its values are known well enough. `from` includes it. */
  beyond(row: Row | undefined, side: "from" | "after" | "before"): Statement | undefined {
    if (!row?.id) return undefined;
    const cells = this.#order.map((name) => cellOf(row, name));
    if (!cells.every(isExact)) return undefined;
    const rises = this.selection.descending === (side === "before");
    // NULL comes first in the order, but compares with nothing. Only the sorted column can hold it.
    const isNull = cells[0] === null;
    const [first = ""] = this.#order;
    const names = this.#order.slice(isNull ? 1 : 0).map(qualified);
    const params = cells.slice(isNull ? 1 : 0).map(asParam);
    const operator = (rises ? ">" : "<") + (side === "from" ? "=" : "");
    let sql = `(${names.join(", ")}) ${operator} (${names.map(() => "?").join(", ")})`;
    if (isNull) sql += rises ? ` OR ${qualified(first)} IS NOT NULL` : ` AND ${qualified(first)} IS NULL`;
    else if (!rises && !this.key.includes(first)) sql += ` OR ${qualified(first)} IS NULL`;
    return { sql: `(${sql})`, params };
  }

  /** Returns the conditions that find `row`. */
  find(row: Row, write = qualified): Statement[] {
    return this.key.map((name) => ({ sql: `${write(name)} = ?`, params: [asParam(cellOf(row, name) as Value)] }));
  }

  /** Reads a row again, with all values of up to `bytes`. */
  async reread(row: Row, bytes: number): Promise<Row | undefined> {
    const { sql, params } = where(row.id ? this.find(row) : this.unchanged(row, this.#names));
    const [values] = await this.#ask(this.#select({ sql: `${sql} LIMIT 1`, params }, bytes));
    return values && this.row(values);
  }

  /** Returns the conditions that these columns still hold what `row` has. */
  unchanged(row: Row, columns: string[]): Statement[] {
    // D1's limits allow 100 parameters.
    return columns.slice(0, 80).flatMap((name) => {
      const cell = cellOf(row, name);
      if (isExact(cell)) return { sql: `${qualified(name)} IS ? COLLATE BINARY`, params: [asParam(cell)] };
      if (typeof cell !== "object" || !isExact(cell.start)) return [];
      const sql = `octet_length(${qualified(name)}) = ${cell.bytes} AND ${startOf(qualified(name))} = ?`;
      return { sql, params: [cell.start] };
    });
  }

  /** Makes a row of the values of these columns. */
  row(values: Value[], names = this.#names): Row {
    const cells = new Map(names.map((name, index) => [name, parsed(values[index] ?? null)]));
    const parts = this.key.map((name) => {
      const cell = cells.get(name) ?? null;
      return cell !== null && `${name} = ${literal(cell as Value)}`;
    });
    return { cells, id: parts.length > 0 && parts.every(Boolean) ? parts.join(" and ") : null };
  }

  #select({ sql, params }: Statement, bytes: number): Statement {
    const cells = this.#names.map((name) => (this.key.includes(name) ? qualified(name) : clipped(name, bytes)));
    // A view that names something missing has no columns. Reading it yields the reason.
    return { sql: `SELECT ${cells.join(", ") || "*"} ${this.from}${sql}`, params };
  }

  async #ask(statement: Statement, stop?: AbortSignal, cost?: Cost): Promise<Value[][]> {
    const { at } = this.selection;
    const state = at ? { at } : { bookmark: inSession(this.database) };
    const { results, bookmark } = await run(this.database, [statement], { ...state, stop });
    if (!at) saw(this.database, bookmark);
    const { rows_read: rows = 0, duration: ms = 0 } = results[0]?.meta ?? {};
    if (cost) Object.assign(cost, { rows, ms });
    return results[0]?.results?.rows ?? [];
  }
}

const startOf = (value: string) => `iif(typeof(${value}) = 'text', substr(${value}, 1, ${START_CHARACTERS}), '')`;

function clipped(column: string, bytes: number): string {
  const value = qualified(column);
  const description = `'${LARGE} ' || typeof(${value}) || ' ' || octet_length(${value}) || ' ' || ${startOf(value)}`;
  return `iif(octet_length(${value}) > ${bytes}, ${description}, ${value}) AS cell`;
}

function parsed(value: Value): Cell {
  if (typeof value !== "string" || !value.startsWith(LARGE)) return value;
  const [, type, bytes, ...start] = value.split(" ");
  return { isBlob: type === "blob", bytes: Number(bytes), start: start.join(" ") };
}
