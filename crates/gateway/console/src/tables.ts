// The tables of the database: what they are made of, and their rows page by page.

import { ApiError, run, type Value } from "./api.js";
import { database, touch } from "./databases.js";
import { $, el, refill, say } from "./dom.js";
import { askToDrop } from "./drop.js";
import { count, counted } from "./format.js";
import { holdsText, numberIn } from "./literal.js";
import { edit, inSession, onSchema, refresh, saw } from "./query.js";
import { rowsTable } from "./results.js";
import { conditionOf, openRow } from "./row.js";
import type { Column, Index, Reference, Table } from "./schema.js";
import { quoted } from "./sql.js";

const PAGE_ROWS = 100;

const column = $<HTMLSelectElement>("filter-column");
const operator = $<HTMLSelectElement>("filter-operator");
const value = $<HTMLInputElement>("filter-value");
let tables: Table[] = [];
/** The table that is shown, which page of it, and how. */
let shown:
  | { database: string | null; table: Table; page: number; order: Order | null; filter: Filter | null }
  | undefined;
/** Counts what was asked for: an answer that is late belongs to a page that was left. */
let asked = 0;

interface Order {
  column: string;
  descending: boolean;
}

interface Filter {
  sql: string;
  params: Value[];
}

onSchema((found) => {
  tables = found;
  say($("tables-summary"), `${database()} has ${counted(found.length, "table")}.`);
  const again = found.find(({ name }) => name === shown?.table.name);
  const names = (table: Table) => table.columns.map(({ name }) => name).join("\n");
  // A table of the same name may be another database's, or have lost the column that it is ordered by.
  if (shown && again && shown.database === database() && names(again) === names(shown.table)) {
    shown.table = again;
    describe(again);
    void load();
  } else {
    open(again ?? found[0]);
  }
});

function open(table: Table | undefined): void {
  shown = table && { database: database(), table, page: 0, order: null, filter: null };
  $("table").hidden = table === undefined;
  if (table === undefined) {
    list();
    return;
  }
  value.value = "";
  operator.value = "=";
  column.replaceChildren(...table.columns.map(({ name }) => el("option", { value: name }, name)));
  describe(table);
  void load();
}

function list(): void {
  const name = shown?.table.name;
  const item = (table: Table) => {
    const current = table.name === name ? "true" : null;
    const detail = table.isView ? el("span.detail", {}, "view") : null;
    const onclick = () => open(table);
    return el("li", {}, el("button", { type: "button", "aria-current": current, onclick }, table.name, detail));
  };
  refill($("table-names"), ...tables.map(item));
}

/** Columns, indexes and keys. */
function describe(table: Table): void {
  list();
  say($("table-name"), table.name);
  $("table-drop").hidden = table.isView;
  const heads = ["Column", "Type", "Key", "Default"].map((name) => el("th", { scope: "col" }, name));
  const row = (column: Column) => {
    const marks = [
      column.key > 0 ? "primary" : "",
      column.notNull ? "not null" : "",
      column.generated ? "generated" : "",
    ];
    return el(
      "tr",
      {},
      el("th", { scope: "row" }, column.name),
      el("td", {}, column.type),
      el("td", {}, marks.filter(Boolean).join(", ")),
      el("td", {}, column.fallback && el("code", {}, column.fallback)),
    );
  };
  const body = el("tbody", {}, ...table.columns.map(row));
  $("table-columns").replaceChildren(el("table", {}, el("thead", {}, el("tr", {}, ...heads)), body));
  const keys = [...table.indexes.map(indexText), ...table.references.map(referenceText)];
  $("table-keys").replaceChildren(...keys.map((text) => el("li", {}, text)));
}

function indexText({ name, columns, unique, partial, implied }: Index): string {
  const kind = `${unique ? "Unique index" : "Index"}${partial ? " of some rows" : ""}`;
  const on = columns.map((column) => column ?? "an expression").join(", ");
  return implied ? `${kind} on ${on}` : `${kind} ${name} on ${on}`;
}

function referenceText({ columns, table, others, onDelete }: Reference): string {
  const to = others.length > 0 ? `${table} (${others.join(", ")})` : table;
  const rule = onDelete === "NO ACTION" ? "" : `, on delete ${onDelete.toLowerCase()}`;
  return `Foreign key ${columns.join(", ")} to ${to}${rule}`;
}

/** The query of what is shown, without a page. */
function query(): string {
  if (!shown) return "";
  const { table, order, filter } = shown;
  const keys = table.columns.filter(({ key }) => key > 0).sort((a, b) => a.key - b.key);
  // Pages need an order that is the same each time. Rows of equal value keep that of the key.
  const by = keys.map(({ name }) => quoted(name));
  if (order) by.unshift(quoted(order.column) + (order.descending ? " DESC" : ""));
  const where = filter ? ` WHERE ${filter.sql}` : "";
  return `SELECT * FROM ${quoted(table.name)}${where}${by.length > 0 ? ` ORDER BY ${by.join(", ")}` : ""}`;
}

async function load(): Promise<void> {
  const name = database();
  if (!shown || !name) return;
  const { page, filter } = shown;
  asked += 1;
  const turn = asked;
  // One row more than is shown tells whether there is another page.
  const sql = `${query()} LIMIT ${PAGE_ROWS + 1} OFFSET ${page * PAGE_ROWS}`;
  try {
    const { results, bookmark } = await run(name, sql, { params: filter?.params ?? [], bookmark: inSession(name) });
    if (turn !== asked) return;
    saw(name, bookmark);
    const { columns, rows } = results[0]?.results ?? { columns: [], rows: [] };
    show(columns, rows);
  } catch (error) {
    if (turn !== asked) return;
    say($("rows-notice"), error instanceof ApiError ? error.message : String(error));
    $("rows").replaceChildren();
  }
}

function show(columns: string[], rows: Value[][]): void {
  if (!shown) return;
  const { table, page, order, filter } = shown;
  const onPage = rows.slice(0, PAGE_ROWS);
  const head = (name: string) => {
    const isBy = order?.column === name;
    const mark = isBy ? (order.descending ? " ↓" : " ↑") : "";
    const title = `Order by ${name}${isBy && !order.descending ? ", greatest first" : ""}`;
    return el("button.quiet", { type: "button", title, onclick: () => orderBy(name) }, name + mark);
  };
  const change = (row: Value[]) => {
    const condition = conditionOf(table, columns, row);
    const onclick = () => condition && openRow(table, columns, row, condition);
    return condition ? el("button.quiet", { type: "button", onclick }, "Edit") : null;
  };
  say($("rows-notice"), "");
  refill($("rows"), rowsTable(columns, onPage, "Rows", { heads: columns.map(head), before: change }).scroll);
  const first = page * PAGE_ROWS;
  const range = `Rows ${count(first + 1)} to ${count(first + onPage.length)}`;
  say($("page"), onPage.length > 0 ? range : filter ? "No row is like that." : "No rows.");
  $<HTMLButtonElement>("page-before").disabled = page === 0;
  $<HTMLButtonElement>("page-after").disabled = rows.length <= PAGE_ROWS;
  $("filter-clear").hidden = filter === null;
}

function orderBy(name: string): void {
  if (!shown) return;
  const { order } = shown;
  shown.order = { column: name, descending: order?.column === name && !order.descending };
  shown.page = 0;
  void load();
}

function turn(pages: number): void {
  if (!shown) return;
  shown.page = Math.max(0, shown.page + pages);
  void load();
}

/** What the form says. A number is compared as one, unless the column holds text. */
function chosenFilter(table: Table): Filter {
  const name = quoted(column.value);
  const text = value.value;
  if (operator.value.startsWith("IS")) return { sql: `${name} ${operator.value}`, params: [] };
  if (operator.value === "LIKE") return { sql: `instr(lower(${name}), lower(?)) > 0`, params: [text] };
  const type = table.columns.find((found) => found.name === column.value)?.type ?? "";
  const number = holdsText(type) ? undefined : numberIn(text);
  return { sql: `${name} ${operator.value} ?`, params: [number ?? text] };
}

$("filter").addEventListener("submit", (event) => {
  event.preventDefault();
  if (!shown) return;
  shown.filter = chosenFilter(shown.table);
  shown.page = 0;
  void load();
});
$("filter-clear").addEventListener("click", () => {
  if (!shown) return;
  shown.filter = null;
  shown.page = 0;
  value.value = "";
  void load();
});
operator.addEventListener("change", () => {
  value.hidden = operator.value.startsWith("IS");
});
$("page-before").addEventListener("click", () => turn(-1));
$("page-after").addEventListener("click", () => turn(1));
$("table-query").addEventListener("click", () => edit(`SELECT * FROM ${quoted(shown?.table.name ?? "")} LIMIT 100`));
$("table-drop").addEventListener("click", () => {
  const name = database();
  if (!shown || !name) return;
  const table = shown.table.name;
  const sql = `DROP TABLE ${quoted(table)}`;
  askToDrop({
    kind: "table",
    name: table,
    text: `This runs ${sql} in ${name}.`,
    drop: async () => {
      saw(name, (await run(name, sql)).bookmark);
      touch();
      refresh();
    },
  });
});
