// Rows of a result as a table, or as a tree where they are SQLite's plan of a query.

import type { StatementResult, Value } from "./api.js";
import { el } from "./dom.js";
import { bytes, count, counted } from "./format.js";
import { csv, isFormula, jsonLines, save } from "./save.js";

/** More rows than this are not drawn until asked for. */
const ROWS_SHOWN = 200;
/** The columns of EXPLAIN QUERY PLAN. */
const PLAN = "id,parent,notused,detail";

/** One result of a statement. `number` counts from 1 and is null when it is the only one. */
export function resultTable(database: string, result: StatementResult, number: number | null): HTMLElement {
  const { columns, rows } = result.results ?? { columns: [], rows: [] };
  const said = number == null ? null : el("h3", {}, `Statement ${number}`);
  if (columns.length === 0) {
    return el("div.result", {}, said, el("p.hint", {}, changes(result)));
  }
  if (columns.join() === PLAN) return el("div.result", {}, said, planTree(rows));
  const label = number == null ? "Rows" : `Rows of statement ${number}`;
  const { scroll, more } = rowsTable(columns, rows, label);
  const name = `${database}-result${number == null ? "" : `-${number}`}`;
  const files = rows.length > 0 ? saveButtons(name, columns, rows) : null;
  return el("div.result", {}, said, scroll, el("div.controls", {}, more, files));
}

/** Rows below the names of their columns, and a button for those that are not drawn yet. */
function rowsTable(columns: string[], rows: Value[][], label: string) {
  const body = el("tbody");
  const add = (from: number, to?: number) =>
    body.append(...rows.slice(from, to).map((row) => el("tr", {}, ...row.map(cell))));
  add(0, ROWS_SHOWN);
  const head = (name: string, at: number) => el(isNumbers(rows, at) ? "th.number" : "th", { scope: "col" }, name);
  const table = el("table", {}, el("thead", {}, el("tr", {}, ...columns.map(head))), body);
  const scroll = el("div.scroll", { tabindex: "0", role: "region", "aria-label": label }, table);
  if (rows.length <= ROWS_SHOWN) return { scroll, more: null };
  const more = el("button.quiet", { type: "button" }, `Show all ${count(rows.length)} rows`);
  more.addEventListener("click", () => {
    add(ROWS_SHOWN);
    more.remove();
    scroll.focus();
  });
  return { scroll, more };
}

function saveButtons(name: string, columns: string[], rows: Value[][]): HTMLElement {
  const button = (text: string, onclick: () => void) => el("button.quiet", { type: "button", onclick }, text);
  const safe = el("input", { type: "checkbox", checked: true });
  return el(
    "span.save",
    {},
    button("Save as CSV", () => save(`${name}.csv`, "text/csv", csv({ columns, rows }, safe.checked))),
    button("Save as JSON lines", () => save(`${name}.jsonl`, "application/jsonl", jsonLines({ columns, rows }))),
    [columns, ...rows].some((row) => row.some(isFormula)) ? el("label", {}, safe, " Escape formulas in CSV") : null,
  );
}

/** How SQLite would go about it: each step below the one that it is a part of. */
function planTree(rows: Value[][]): HTMLElement {
  const below = (parent: Value): HTMLElement | null => {
    const steps = rows.filter((row) => row[1] === parent);
    const step = ([id = null, , , detail]: Value[]) =>
      el("li", {}, el("span", { class: isScan(String(detail)) ? "scan" : null }, String(detail)), below(id));
    return steps.length > 0 ? el("ul", {}, ...steps.map(step)) : null;
  };
  return el("div.plan", {}, below(0) ?? el("p.hint", {}, "Nothing to plan."));
}

/** Whether a step reads all of a table. */
export function isScan(detail: string): boolean {
  return /^SCAN (?!CONSTANT ROW|\()/.test(detail) && !/ USING (COVERING )?INDEX | VIRTUAL TABLE /.test(detail);
}

function changes({ meta, changedMore }: StatementResult): string {
  if (!meta?.changed_db) return "No rows.";
  const own = meta.changes ? `${counted(meta.changes, "row")} changed.` : "Done.";
  return changedMore ? `${own} The rows of triggers, foreign keys and search indexes are not counted.` : own;
}

function isNumber(value: Value | undefined): boolean {
  return typeof value === "number" || typeof value === "bigint";
}

function isNumbers(rows: Value[][], at: number): boolean {
  return rows.length > 0 && rows.slice(0, 20).every((row) => row[at] == null || isNumber(row[at]));
}

function cell(value: Value): HTMLElement {
  if (value === null) return el("td.null", {}, "NULL");
  if (isNumber(value)) return el("td.number", {}, String(value));
  if (value instanceof Uint8Array) return el("td.null", {}, `blob of ${bytes(value.length)}`);
  const text = String(value);
  return el("td", { title: text.length > 60 ? text : null }, text);
}
