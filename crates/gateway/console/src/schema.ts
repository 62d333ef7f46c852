// What a database has: tables and views with their columns, keys and indexes.

import { type RunOptions, run, type Value } from "./api.js";

export interface Column {
  name: string;
  /** As it was declared; empty if it was not. */
  type: string;
  notNull: boolean;
  /** The expression behind DEFAULT. */
  fallback: string | null;
  /** Its place in the primary key, from 1; 0 if it is no part of it. */
  key: number;
  generated: boolean;
}

export interface Index {
  name: string;
  /** Of an expression there is no name. */
  columns: (string | null)[];
  unique: boolean;
  partial: boolean;
  /** Made by a UNIQUE or a PRIMARY KEY of the table. */
  implied: boolean;
  primary: boolean;
}

export interface Reference {
  columns: string[];
  table: string;
  /** Empty: the primary key of that table. */
  others: string[];
  onDelete: string;
}

export interface Table {
  name: string;
  /** A shadow table holds the data of a virtual one. */
  kind: "table" | "view" | "virtual" | "shadow";
  /** The token is limited to other tables. */
  closed: boolean;
  /** These statements create it, its indexes and its triggers. */
  definitions: string[];
  columns: Column[];
  indexes: Index[];
  references: Reference[];
}

const OWN = "NOT LIKE 'sqlite\\_%' ESCAPE '\\'";
/** How many views are asked for their columns one by one. */
const VIEWS_ALONE_MAX = 50;
const columnsOf = (type: string, only = "") => `SELECT s.name, c.name, c.type, c."notnull", c.dflt_value, c.pk, c.hidden
FROM sqlite_schema AS s JOIN pragma_table_xinfo(s.name) AS c
WHERE s.type = '${type}' AND s.name ${OWN} ${only} AND c.hidden <> 1 ORDER BY s.name, c.cid`;
const TABLES = `SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND name ${OWN}
ORDER BY type = 'shadow', name COLLATE NOCASE;
${columnsOf("table")};
SELECT s.name, i.name, i."unique", i.partial, i.origin, x.name
FROM sqlite_schema AS s JOIN pragma_index_list(s.name) AS i JOIN pragma_index_info(i.name) AS x
WHERE s.type = 'table' AND s.name ${OWN} ORDER BY s.name, i.seq, x.seqno;
SELECT s.name, f.id, f."from", f."table", f."to", f.on_delete
FROM sqlite_schema AS s JOIN pragma_foreign_key_list(s.name) AS f
WHERE s.type = 'table' AND s.name ${OWN} ORDER BY s.name, f.id, f.seq;
SELECT tbl_name, sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY name <> tbl_name, type, name`;

/** Finds a table or a column as SQLite does, which ignores the case of ASCII letters. */
export function named<Item extends { name: string }>(items: Item[], name: string): Item | undefined {
  const folded = (text: string) => text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  return items.find((item) => item.name === name) ?? items.find((item) => folded(item.name) === folded(name));
}

export function primaryKey({ columns }: Table): string[] {
  const parts = columns.filter(({ key }) => key > 0).sort((a, b) => a.key - b.key);
  return parts.map(({ name }) => name);
}

/** Warns of the tables that lose rows when a row of `table` is deleted. The text is empty if there are none. */
export function cascadeWarning(tables: Table[], table: Table): string {
  const childrenOf = (parent: Table) =>
    tables.filter(({ references }) =>
      references.some((key) => key.onDelete === "CASCADE" && named([parent], key.table)),
    );
  const reached = new Set(childrenOf(table));
  for (const parent of reached) for (const child of childrenOf(parent)) reached.add(child);
  const names = Array.from(reached, ({ name }) => name);
  return names.length > 0 ? `This also deletes any dependent rows in ${names.join(", ")}.` : "";
}

/** Reads the schema of the state that `state` asks for. */
export async function schema(database: string, state: RunOptions): Promise<Table[]> {
  // A node of 0.4.0 refuses this PRAGMA, and has no tokens that are limited to tables.
  const rights = run(database, "PRAGMA table_rights", state).catch(() => null);
  const { results } = await run(database, TABLES, state);
  const [names = [], columns = [], indexes = [], references = [], definitions = []] = results.map(
    (result) => result.results?.rows ?? [],
  );
  const tables = new Map<Value, Table>();
  for (const [name = null, type] of names) {
    tables.set(name, {
      name: String(name),
      kind: type as Table["kind"],
      closed: false,
      definitions: [],
      columns: [],
      indexes: [],
      references: [],
    });
  }
  for (const [name = null, , actions] of (await rights)?.results[0]?.results?.rows ?? []) {
    const table = tables.get(name);
    if (table) table.closed = !String(actions).includes("data_read");
  }
  addColumns(tables, columns);
  for (const [table = null, name, unique, partial, origin, column] of indexes) {
    const found = tables.get(table)?.indexes;
    let index = found?.find((index) => index.name === name);
    if (index === undefined) {
      index = {
        name: String(name),
        columns: [],
        unique: !!unique,
        partial: !!partial,
        implied: origin !== "c",
        primary: origin === "pk",
      };
      found?.push(index);
    }
    index.columns.push(column == null ? null : String(column));
  }
  let last: Value | undefined;
  for (const [table = null, id, column, other, otherColumn, onDelete] of references) {
    const found = tables.get(table)?.references;
    const isSame = last === `${table} ${id}`;
    last = `${table} ${id}`;
    if (!isSame) found?.push({ columns: [], table: String(other), others: [], onDelete: String(onDelete) });
    const reference = found?.at(-1);
    reference?.columns.push(String(column));
    if (otherColumn != null) reference?.others.push(String(otherColumn));
  }
  const all = [...tables.values()];
  for (const [table, sql] of definitions) named(all, String(table))?.definitions.push(String(sql));
  // SQLite does not know the tables of libSQL's vector indexes as shadow tables.
  for (const name of ["libsql_vector_meta", ...indexes.map((row) => row[1])]) {
    const shadow = tables.get(`${name}_shadow`);
    if (shadow && tables.has("libsql_vector_meta_shadow")) shadow.kind = "shadow";
  }
  const views = all.filter(({ kind }) => kind === "view");
  const addViews = async (only = "") => {
    const { results } = await run(database, columnsOf("view", only), state);
    addColumns(tables, results[0]?.results?.rows ?? []);
  };
  try {
    if (views.length > 0) await addViews();
  } catch {
    // One view that names something missing fails the query for all. Only that view should lack its columns.
    const alone = ({ name }: Table) => addViews(`AND s.name = '${name.replaceAll("'", "''")}'`);
    await Promise.allSettled(views.slice(0, VIEWS_ALONE_MAX).map(alone));
  }
  return all;
}

function addColumns(tables: Map<Value, Table>, rows: Value[][]): void {
  for (const [table = null, name, type, notNull, fallback, key, hidden] of rows) {
    tables.get(table)?.columns.push({
      name: String(name),
      type: String(type),
      notNull: !!notNull,
      fallback: fallback == null ? null : String(fallback),
      key: Number(key),
      generated: !!hidden,
    });
  }
}
