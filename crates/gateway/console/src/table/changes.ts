// Edits that are not saved yet. They are saved in one transaction, unless somebody else changed the same values.

import { Age } from "../../../../../client/js/src/age.js";
import { ApiError, randomId, run, type Statement, type Value } from "../api.js";
import { touch } from "../databases.js";
import { saw } from "../query.js";
import { named, primaryKey } from "../schema.js";
import { quoted } from "../sql.js";
import { cellOf, type Reader, type Row, where } from "./reader.js";
import { type Cell, isLarge, literal } from "./values.js";

/** Larger values are not edited in the console. */
export const EDITED_BYTES_MAX = 1 << 20;
/** A failed check puts this and its number into the node's error. */
const CONFLICT = "tidemark conflict";
const TOO_LATE =
  "The changes may have been saved, and it is too late to save them again safely. Discard them, and look at the table.";
const SHOWN_CHARACTERS = 200;

export interface Change {
  /** This is the row as the user saw it. */
  row: Row;
  values: Map<string, Value>;
  deletes: boolean;
}

export class Changes {
  reader: Reader;
  /** A new row gets these values, and the defaults for the other columns. */
  added: Map<string, Value> | null = null;
  readonly #rows = new Map<string | null, Change>();
  /** The same statements keep their request id after an unknown outcome, so that they take effect once. */
  #unknown: { text: string; request: string; age: Age } | null = null;

  constructor(reader: Reader) {
    this.reader = reader;
  }

  get size(): number {
    return this.#rows.size + (this.added ? 1 : 0);
  }

  get deletes(): boolean {
    return [...this.#rows.values()].some(({ deletes }) => deletes);
  }

  of(row: Row): Change | undefined {
    return this.#rows.get(row.id);
  }

  /** Returns a cell as it will be after saving. */
  cell(row: Row, column: string): Cell {
    const value = this.of(row)?.values.get(column);
    return value === undefined ? cellOf(row, column) : value;
  }

  set(row: Row, column: string, value: Value): void {
    const before = cellOf(row, column);
    this.#change(row, (change) => {
      const { values } = change;
      // The user may have seen this cell change since an edit elsewhere in the row.
      if (!values.has(column) && primaryKey(this.reader.table).length > 0) {
        change.row = { ...change.row, cells: new Map(change.row.cells).set(column, before) };
      }
      if (!isLarge(before) && literal(before) === literal(value)) values.delete(column);
      else values.set(column, value);
    });
  }

  setDeleted(row: Row, deletes: boolean): void {
    this.#change(row, (change) => {
      change.deletes = deletes;
    });
  }

  #change(row: Row, apply: (change: Change) => void): void {
    const change = this.of(row) ?? { row, values: new Map(), deletes: false };
    apply(change);
    if (change.deletes || change.values.size > 0) this.#rows.set(row.id, change);
    else this.forget(row);
  }

  forget(row: Row): void {
    this.#rows.delete(row.id);
  }

  clear(): void {
    this.#rows.clear();
    this.added = null;
    // The user was told to look at the table, and may then make the same changes anew.
    if (this.#unknown?.age.isTooOld) this.#unknown = null;
  }

  /** Returns the statements with their values written out. */
  text(write: (value: Value) => string = shortLiteral): string {
    const filled = ({ sql, params }: Statement) =>
      sql.replace(/"[^"]*"|\?/g, (token) => (token === "?" ? write(params.shift() ?? null) : token));
    return this.#statements().map(filled).join(";\n");
  }

  /** Saves all changes or none. Returns the key of the added row, if there is one. */
  async save(): Promise<Row | undefined> {
    const { database, key, table } = this.reader;
    if (!this.#unknown) this.#discardLostColumns();
    const changes = [...this.#rows.values()];
    const batch = [...changes.map((change, index) => this.#check(change, index)), ...this.#statements()];
    const insert = this.added && table.kind === "table" && key.length > 0 && batch.at(-1);
    if (insert) insert.sql += ` RETURNING ${key.map(quoted).join(", ")}`;
    const text = this.text(literal);
    const earlier = this.#unknown?.text === text ? this.#unknown : undefined;
    const { request, age } = earlier ?? { request: randomId(), age: new Age() };
    try {
      const { bookmark, results } = await run(database, batch, { request, age: earlier?.age });
      saw(database, bookmark);
      touch();
      this.#unknown = null;
      this.clear();
      const returned = results.at(-1)?.results?.rows[0];
      return returned && this.reader.row(returned, key);
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      const reason = error.message.replace(/\.$/, "");
      if (error.mayHaveRun) {
        this.#unknown = { text, request, age };
        if (age.isTooOld) throw new Error(TOO_LATE);
        throw new Error(`${reason}. The changes may have been saved. Save again now: they take effect only once.`);
      }
      const conflict = changes[Number(new RegExp(`${CONFLICT} (\\d+)`).exec(reason)?.[1])];
      throw new Error(`Nothing was saved: ${conflict ? await this.#explain(conflict) : reason}.`);
    }
  }

  /** The grid cannot show an edit of a column that was dropped or renamed, and it would block all others. */
  #discardLostColumns(): void {
    const changes = [...this.#rows.values()];
    const edited = new Set(changes.flatMap(({ values }) => [...values.keys()]));
    const lost = [...edited].filter((name) => !named(this.reader.table.columns, name));
    if (lost.length === 0) return;
    for (const { row } of changes) for (const name of lost) this.#change(row, ({ values }) => values.delete(name));
    throw new Error(
      `Nothing was saved: the table no longer has ${lost.join(", ")}, so your edits there are discarded.`,
    );
  }

  /** Deletions come last, so that a cascade does not take a row that an update moves elsewhere. */
  #statements(): Statement[] {
    const table = quoted(this.reader.table.name);
    const changes = [...this.#rows.values()].sort((a, b) => Number(a.deletes) - Number(b.deletes));
    const statements = changes.map(({ row, values, deletes }) => {
      const { sql, params } = where(this.reader.find(row, quoted));
      if (deletes) return { sql: `DELETE FROM ${table}${sql}`, params };
      const set = Array.from(values.keys(), (name) => `${quoted(name)} = ?`).join(", ");
      return { sql: `UPDATE ${table} SET ${set}${sql}`, params: [...values.values(), ...params] };
    });
    if (!this.added) return statements;
    const names = Array.from(this.added.keys(), quoted);
    const list =
      names.length > 0 ? `(${names.join(", ")}) VALUES (${names.map(() => "?").join(", ")})` : "DEFAULT VALUES";
    return [...statements, { sql: `INSERT INTO ${table} ${list}`, params: [...this.added.values()] }];
  }

  /** Without a primary key all columns count, because another row may have the rowid by now. */
  #watched({ row, values, deletes }: Change): string[] {
    const key = primaryKey(this.reader.table);
    const all = [...row.cells.keys()].filter((name) => named(this.reader.table.columns, name));
    return [...new Set([...key, ...values.keys(), ...(deletes || key.length === 0 ? all : [])])];
  }

  /** SQL has no RAISE outside of triggers. A bad JSON path fails the transaction too, and the error quotes it. */
  #check(change: Change, index: number): Statement {
    const { reader } = this;
    const { sql, params } = where([...reader.find(change.row), ...reader.unchanged(change.row, this.#watched(change))]);
    const fail = `json_extract('{}', '${CONFLICT} ${index}')`;
    return { sql: `SELECT ${fail} WHERE (SELECT count(*) ${reader.from}${sql}) <> 1`, params };
  }

  /** Tells what happened to the row. The next attempt starts from its present values. */
  async #explain(change: Change): Promise<string> {
    const { row } = change;
    const { database } = this.reader;
    // This node's copy may not have the other change yet.
    saw(database, (await run(database, `SELECT 1 ${this.reader.from} LIMIT 0`)).bookmark);
    const now = await this.reader.reread(row, EDITED_BYTES_MAX);
    if (!now) {
      this.forget(row);
      return `somebody else deleted the row with ${row.id}, so your change to it is discarded`;
    }
    const differing = this.#watched(change).filter(
      (name) => !isLarge(cellOf(row, name)) && shortLiteral(cellOf(now, name)) !== shortLiteral(cellOf(row, name)),
    );
    const key = primaryKey(this.reader.table);
    // A VACUUM or a deletion may have given the rowid to another row.
    if (differing.some((name) => (key.length > 0 ? key.includes(name) : !change.values.has(name)))) {
      this.forget(row);
      return `the row with ${row.id} may be another one now, so your change to it is discarded. Refresh the table`;
    }
    change.row = now;
    const news = differing.map((name) => `; ${name} is now ${shortLiteral(cellOf(now, name))}`);
    return `somebody else changed the row with ${row.id}${news.join("")}. Save again to overwrite that`;
  }
}

function shortLiteral(cell: Cell): string {
  const text = isLarge(cell) ? "a large value" : literal(cell);
  return text.length > SHOWN_CHARACTERS ? `${text.slice(0, SHOWN_CHARACTERS)}…` : text;
}
