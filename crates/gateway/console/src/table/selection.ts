// Which rows of a table are shown, and in which order: in the address, and as SQL.

import { href } from "../address.js";
import type { Statement } from "../api.js";
import { named, primaryKey, type Reference, type Table } from "../schema.js";
import { quoted } from "../sql.js";
import { blobIn, type Cell, holdsText, isLarge, numberIn, textOf } from "./values.js";

/** The grid's queries call their table so. Slow queries leaves them out by this name. */
export const ALIAS = "tidemark_grid";

export const OPERATORS = new Map([
  ["eq", "is"],
  ["ne", "is not"],
  ["lt", "is less than"],
  ["gt", "is greater than"],
  ["has", "contains"],
  ["null", "is NULL"],
  ["notnull", "is not NULL"],
]);

export interface Filter {
  column: string;
  operator: string;
  text: string;
}

export interface Selection {
  filters: Filter[];
  /** Some column must contain this text. */
  search: string;
  sort: string | null;
  descending: boolean;
  /** The rows are those of this past state. */
  at: string | null;
}

/** Names a column. Without the alias, SQLite would read the name of a dropped column as a string. */
export const qualified = (column: string): string => `${ALIAS}.${quoted(column)}`;

/** Reads parameters such as `sort=placed&desc=1&eq.customer=7`. They never hold SQL. */
export function selectionIn(params: URLSearchParams): Selection {
  const filters = [...params].flatMap(([key, text]) => {
    const [operator = "", ...column] = key.split(".");
    return OPERATORS.has(operator) ? [{ operator, column: column.join("."), text }] : [];
  });
  const search = params.get("search") ?? "";
  return { filters, search, sort: params.get("sort"), descending: params.has("desc"), at: params.get("at") };
}

export function paramsOf({ filters = [], search, sort, descending, at }: Partial<Selection>): URLSearchParams {
  const params = new URLSearchParams(filters.map(({ operator, column, text }) => [`${operator}.${column}`, text]));
  if (search) params.set("search", search);
  if (sort != null) params.set("sort", sort);
  if (descending) params.set("desc", "1");
  if (at) params.set("at", at);
  return params;
}

export function conditionsOf(table: Table, { filters, search }: Selection): Statement[] {
  const conditions = filters.map((filter) => conditionOf(table, filter));
  if (!search) return conditions;
  // A list has no depth, unlike a chain of OR. This condition comes first, so its parameter has the number 1.
  const found = table.columns.map(({ name }) => contains(qualified(name), search, "?1"));
  return [{ sql: `1 IN (${found.map(({ sql }) => sql).join(", ")})`, params: found[0]?.params ?? [] }, ...conditions];
}

/** Ignores case. `lower` is faster than a regular expression, but knows only ASCII. */
function contains(name: string, text: string, parameter: string): Statement {
  const isPlain = !/(?!\p{ASCII})\p{Cased}/u.test(text);
  if (isPlain) return { sql: `instr(lower(${name}), lower(${parameter})) > 0`, params: [text] };
  return { sql: `${name} REGEXP ${parameter}`, params: [`(?i)${text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&")}`] };
}

function conditionOf(table: Table, { column, operator, text }: Filter): Statement {
  const name = qualified(column);
  const isText = holdsText(named(table.columns, column)?.type ?? "");
  const value = blobIn(text) ?? (isText ? text : (numberIn(text) ?? text));
  switch (operator) {
    // A column without a type may hold 7 or '7'.
    case "eq":
      return { sql: `${name} IN (?, ?)`, params: [value, text] };
    case "ne":
      return { sql: `${name} IS NOT ? AND ${name} IS NOT ?`, params: [value, text] };
    case "lt":
      return { sql: `${name} < ?`, params: [value] };
    case "gt":
      return { sql: `${name} > ?`, params: [value] };
    case "has":
      return contains(name, text, "?");
    default:
      return { sql: `${name} IS ${operator === "null" ? "" : "NOT "}NULL`, params: [] };
  }
}

/** Returns the columns of `parent` that a foreign key refers to. */
export const referredColumns = ({ others }: Reference, parent: Table): string[] =>
  others.length > 0 ? others : primaryKey(parent);

/** Links to the rows of `table` that have these cells in these columns. A key with a NULL refers to no row. */
export function linkTo(database: string, table: Table, columns: string[], cells: Cell[], at: string | null) {
  const filters = cells.flatMap((cell, index) => {
    const column = columns[index];
    return cell === null || isLarge(cell) || column === undefined ? [] : { column, operator: "eq", text: textOf(cell) };
  });
  if (filters.length === 0 || filters.length < cells.length) return null;
  return href({ page: "tables", database, table: table.name, params: paramsOf({ filters, at }) });
}
