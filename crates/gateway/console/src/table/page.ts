// The page of a table: its rows in a grid, and its schema in a second tab.

import { address, amend, go, href, onAddress } from "../address.js";
import { run } from "../api.js";
import { confirmAction } from "../confirm.js";
import { database, touch } from "../databases.js";
import { $, attempt, el, messageOf, say } from "../dom.js";
import { count, counted } from "../format.js";
import { shortBookmark } from "../moment.js";
import { onPage, showPlace } from "../navigation.js";
import { edit, onSchema, refresh, saw } from "../query.js";
import { cascadeWarning, named, schema, type Table } from "../schema.js";
import { quoted } from "../sql.js";
import { Changes, EDITED_BYTES_MAX } from "./changes.js";
import { showFilters, sortBy } from "./filters.js";
import { Follower } from "./follower.js";
import { openForm } from "./form.js";
import { Grid } from "./grid.js";
import { cellOf, Reader, type Row } from "./reader.js";
import { Rows } from "./rows.js";
import { linkTo, paramsOf, referredColumns, selectionIn } from "./selection.js";
import { showStructure } from "./structure.js";
import { isLarge } from "./values.js";

const NEW_TABLE = "CREATE TABLE notes (\n  id INTEGER PRIMARY KEY,\n  title TEXT NOT NULL\n)";

const notice = $("rows-notice");
/** Each table keeps its unsaved changes while the user is on other pages. */
const unsaved = new Map<string, Changes>();
let tables: Table[] = [];
let reader: Reader | undefined;
let grid: Grid | undefined;
let follower: Follower | undefined;
/** These rows are on their way to the grid. */
let opening: Rows | undefined;
/** This is the `place()` that is shown. */
let shown = "";
/** This notice ends when rows arrive. */
let loadFailure = "";

const isOpen = () => ["tables", "schema"].includes(address().page);
const warn = (text: string) => say(notice, text);
const click = (id: string, listener: () => unknown) => $(id).addEventListener("click", listener);

/** Identifies the database, the table and the state that the address names. */
function place(): string {
  const { table, params } = address();
  return JSON.stringify([database(), table, params.get("at")]);
}

function open(): void {
  warn("");
  if (shown === place()) return void show();
  leave();
  // Another client may have changed the schema, so each table begins with reading it.
  if (database()) refresh();
  else showEmpty("There is no database yet.");
}

function leave(): void {
  opening?.close();
  follower?.close();
  grid?.close();
  opening = follower = grid = reader = undefined;
  shown = "";
  $("table").hidden = $("no-table").hidden = true;
}

function showEmpty(text: string, canFill = false): void {
  leave();
  say($("no-table-text"), text);
  $("no-table").hidden = false;
  $("no-table-actions").hidden = !canFill;
}

async function takeSchema(present: Table[], failure?: string): Promise<void> {
  const name = database();
  if (!isOpen() || !name) return;
  const asked = place();
  const isCurrent = () => isOpen() && asked === place();
  const at = address().params.get("at");
  try {
    if (failure) throw new Error(failure);
    const found = at ? await schema(name, { at }) : present;
    if (!isCurrent()) return;
    tables = found;
    keepPosition();
    show();
  } catch (error) {
    if (isCurrent()) (grid ? warn : showEmpty)(messageOf(error));
  }
}

function show(): void {
  const { page, table: wanted, params } = address();
  const name = database() ?? "";
  const first = tables.find(({ kind, closed }) => kind === "table" && !closed) ?? tables[0];
  const table = wanted === null ? first : named(tables, wanted);
  if (!table && wanted !== null) return void showEmpty(`${name} has no table ${wanted}.`);
  if (!table) return void showEmpty(`${name} has no tables yet.`, true);
  const selection = selectionIn(params);
  const { at, sort } = selection;
  // The address may be older than the removal of a column.
  selection.sort = sort === null ? null : (named(table.columns, sort)?.name ?? null);
  amend({ table: table.name });
  showPlace();
  shown = place();
  reader = new Reader(name, table, selection);
  $("table").hidden = false;
  $("no-table").hidden = true;
  say($("table-name"), table.name);
  showTabs();
  for (const id of ["rows-tools", "rows-panel"]) $(id).hidden = page !== "tables";
  $("schema-panel").hidden = page !== "schema";
  $("row-add").hidden = $("table-drop").hidden = reader.readOnly !== null;
  $("table-export").hidden = !!at || table.kind === "view" || table.kind === "shadow";
  say($("rows-hint"), reader.readOnly ?? "Double-click a cell or press Enter to edit it.");
  $("past").hidden = !at;
  if (at) {
    const back = href({ page: "history", database: name, params: paramsOf({ at }) });
    $("past").replaceChildren(
      `This is the table as it was at ${shortBookmark(at)}.`,
      el("a", { href: back }, "Back to the history"),
    );
  }
  showFilters(table, selection);
  showStructure(table, (table) => href({ page: "schema", database: name, table, params: paramsOf({ at }) }));
  if (page === "tables") void load(Math.max(Number.parseInt(params.get("row") ?? "", 10) - 1 || 0, 0));
}

function showTabs(): void {
  for (const page of ["tables", "schema"] as const) {
    const tab = $<HTMLAnchorElement>(`tab-${page}`);
    tab.href = href({ ...address(), page });
    tab.setAttribute("aria-current", address().page === page ? "page" : "false");
  }
}

/** Reads the rows again. The old ones stay in sight until the new ones have arrived. */
async function load(first = grid?.first ?? 0): Promise<void> {
  if (!reader) return;
  opening?.close();
  follower?.close();
  const rows = new Rows(reader);
  opening = rows;
  showStatus();
  try {
    await rows.open(first);
    if (opening !== rows) return;
    const changes = unsaved.get(shown) ?? new Changes(rows.reader);
    changes.reader = rows.reader;
    unsaved.set(shown, changes);
    if (!grid) {
      grid = new Grid(rows, changes, { sort: sortBy, openRow, link, updated: showStatus, rested: keepPosition, warn });
      $("rows").prepend(grid.view);
    }
    grid.show(rows, first);
    follower = rows.reader.selection.at ? undefined : new Follower(grid);
    if (notice.textContent === loadFailure) warn("");
  } catch (error) {
    if (opening !== rows) return;
    grid?.close();
    grid = undefined;
    loadFailure = messageOf(error);
    warn(loadFailure);
  }
  opening = undefined;
  showStatus();
}

/** Puts the first visible row into the address, for a reload or a step back. */
function keepPosition(): void {
  const { page, params } = address();
  if (!grid || opening || page !== "tables" || shown !== place()) return;
  if (grid.first > 0) params.set("row", String(grid.first + 1));
  else params.delete("row");
  amend({ params });
  showTabs();
}

function showStatus(): void {
  const { first = 0, last = 0, rows, ticked, changes } = grid ?? {};
  const length = rows?.length ?? 0;
  const total = `${rows?.isCounted ? "" : "at least "}${count(length)}`;
  say($("page"), length > 0 ? `Rows ${count(first + 1)} to ${count(last + 1)} of ${total}` : "");
  $("rows").setAttribute("aria-busy", String(!!opening));
  say($("no-rows"), !rows || length > 0 ? "" : isFiltered(rows.reader) ? "No row matches." : "This table has no rows.");
  for (const id of ["page-first", "page-before"]) $<HTMLButtonElement>(id).disabled = first === 0;
  $<HTMLButtonElement>("page-after").disabled = last >= length - 1;
  $<HTMLButtonElement>("page-last").disabled = last >= length - 1 || !rows?.isCounted;
  $("rows-delete").hidden = !ticked?.size;
  say($("rows-delete"), `Delete ${counted(ticked?.size ?? 0, "row")}`);
  $("unsaved").hidden = !changes?.size;
  const cascade = changes?.deletes ? cascadeWarning(tables, changes.reader.table) : "";
  say($("unsaved-count"), `${counted(changes?.size ?? 0, "row")} not saved${cascade && `. ${cascade}`}`);
  if ($<HTMLDetailsElement>("unsaved-details").open) say($("unsaved-sql"), changes?.text() ?? "");
}

const isFiltered = ({ selection }: Reader) => selection.filters.length > 0 || selection.search !== "";

function cellsOf(row: Row, table: Table, columns: string[]) {
  return columns.map((column) => {
    const name = named(table.columns, column)?.name ?? column;
    return grid ? grid.changes.cell(row, name) : cellOf(row, name);
  });
}

/** Links a cell to the row that its foreign key refers to. Of several keys, the one with the fewest columns counts. */
function link(row: Row, column: string): { href: string; table: string } | null {
  const keys = reader?.table.references.filter(({ columns }) => columns.includes(column)) ?? [];
  const [key] = keys.sort((a, b) => a.columns.length - b.columns.length);
  const parent = key && named(tables, key.table);
  if (!reader || !parent) return null;
  const cells = cellsOf(row, reader.table, key.columns);
  const href = linkTo(reader.database, parent, referredColumns(key, parent), cells, reader.selection.at);
  return href ? { href, table: parent.name } : null;
}

function referrers({ database, table, selection }: Reader, row: Row): HTMLElement[] {
  return tables.flatMap((child) =>
    child.references.flatMap((key) => {
      if (named(tables, key.table) !== table) return [];
      const href = linkTo(database, child, key.columns, cellsOf(row, table, referredColumns(key, table)), selection.at);
      return href ? el("a", { href }, `${child.name} (${key.columns.join(", ")})`) : [];
    }),
  );
}

async function openRow(seen: Row, focus?: string): Promise<void> {
  const changes = grid?.changes;
  try {
    const row = [...seen.cells.values()].some(isLarge) ? await reader?.reread(seen, EDITED_BYTES_MAX) : seen;
    if (!reader || changes !== grid?.changes) return;
    if (!row) throw new Error("The row no longer exists. Refresh the table.");
    const saved = () => {
      changes?.forget(row);
      void load();
    };
    const cascade = cascadeWarning(tables, reader.table);
    openForm({ reader, row, focus, saved, cascade, unsaved: changes?.of(row), links: referrers(reader, row) });
  } catch (error) {
    warn(messageOf(error));
  }
}

/** Shows a new row, if its key tells where it is. */
async function reveal(added: Row | undefined): Promise<void> {
  await load();
  const target = grid;
  if (!added || !reader || reader.selection.sort !== null || isFiltered(reader)) return;
  const index = await target?.rows.indexOf(added).catch(() => undefined);
  if (index !== undefined) target?.activate(index, 0);
}

async function saveChanges(): Promise<void> {
  const saving = grid;
  if (!saving?.finishEdit() || saving.changes.size === 0) return;
  await attempt($("unsaved-save"), notice, async () => {
    // An edit during the request would be neither saved nor kept.
    $("rows-panel").inert = true;
    try {
      // Reading again goes by row numbers, which others' insertions shift.
      const live = follower?.covers(saving.changes) ? follower : undefined;
      await saving.changes.save();
      if (!(await live?.catchUp())) await load();
    } finally {
      $("rows-panel").inert = false;
      saving.redraw();
      saving.view.focus();
    }
  });
}

function dropTable({ database, table: { name } }: Reader): void {
  const sql = `DROP TABLE ${quoted(name)}`;
  confirmAction({
    verb: "Drop",
    object: `the table ${name}`,
    name,
    text: `This runs ${sql} in ${database}. The history page can undo it.`,
    act: async () => {
      saw(database, (await run(database, sql)).bookmark);
      unsaved.delete(shown);
      touch();
      go({ page: "tables", database });
    },
  });
}

onPage("tables", open);
onPage("schema", open);
onAddress(() => isOpen() || leave());
onSchema(takeSchema);
click("rows-refresh", () => {
  warn("");
  refresh();
});
click("rows", keepPosition);
click("row-add", () => reader && openForm({ reader, saved: reveal }));
click("rows-delete", () => grid?.deleteTicked());
click("unsaved-save", saveChanges);
click("unsaved-discard", () => {
  grid?.cancelEdit();
  grid?.changes.clear();
  grid?.redraw();
  grid?.view.focus();
  warn("");
  void load();
});
click("page-first", () => grid?.scrollTo(0));
click("page-before", () => grid?.scrollTo(grid.first - grid.pageRows));
click("page-after", () => grid?.scrollTo(grid.first + grid.pageRows));
click("page-last", () => grid?.scrollTo(grid.rows.length));
click("table-query", () => reader && edit(`SELECT * FROM ${quoted(reader.table.name)} LIMIT 100`));
click("table-drop", () => reader && dropTable(reader));
click("no-table-create", () => edit(NEW_TABLE));
$("unsaved-details").addEventListener("toggle", showStatus);
$("jump").addEventListener("submit", (event) => {
  event.preventDefault();
  const index = $<HTMLInputElement>("jump-row").valueAsNumber - 1;
  grid?.scrollTo(index);
  grid?.activate(index);
  grid?.view.focus();
});
$("table").addEventListener("keydown", (event) => {
  if (event.key !== "s" || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  void saveChanges();
});
for (const type of ["copy", "paste"] as const) document.addEventListener(type, (event) => grid?.onClipboard(event));
addEventListener("beforeunload", (event) => {
  if ([...unsaved.values()].some(({ size }) => size > 0)) event.preventDefault();
});
