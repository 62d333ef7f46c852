// One row, to be changed or deleted by its primary key. The statement is shown before it runs.

import { ApiError, run, type Value } from "./api.js";
import { database, touch } from "./databases.js";
import { $, el, say } from "./dom.js";
import { holdsText, literal, numberIn } from "./literal.js";
import { refresh, saw } from "./query.js";
import type { Column, Table } from "./schema.js";
import { quoted } from "./sql.js";

const dialog = $<HTMLDialogElement>("row-dialog");
const button = $<HTMLButtonElement>("row-run");
/** What the button runs. */
let statement = "";

/** How SQL finds this row and no other, if its table has a primary key. */
export function conditionOf(table: Table, columns: string[], row: Value[]): string | undefined {
  const keys = table.columns.filter(({ key }) => key > 0);
  const parts = keys.map(({ name }) => {
    const value = row[columns.indexOf(name)];
    // SQLite lets a key be NULL, and then more than one row may have it.
    const text = value == null ? undefined : literal(value);
    return text && `${quoted(name)} = ${text}`;
  });
  return parts.length > 0 && parts.every(Boolean) ? parts.join(" AND ") : undefined;
}

/** Opens the row that `condition` finds. */
export function openRow(table: Table, columns: string[], row: Value[], condition: string): void {
  const where = `${quoted(table.name)} `;
  const changes = new Map<string, string>();
  const update = () => {
    const set = Array.from(changes, ([name, value]) => `${quoted(name)} = ${value}`).join(", ");
    show(set && `UPDATE ${where}SET ${set} WHERE ${condition}`);
  };
  const field = (column: Column) => {
    const value = row[columns.indexOf(column.name)] ?? null;
    return inputs(column, value, (changed) => {
      if (changed === undefined) changes.delete(column.name);
      else changes.set(column.name, changed);
      update();
    });
  };
  say($("row-title"), `A row of ${table.name}`);
  say($("row-notice"), "");
  $("row-fields").replaceChildren(...table.columns.map(field));
  $("row-delete").onclick = () => show(`DELETE FROM ${where}WHERE ${condition}`);
  show("");
  dialog.showModal();
}

/** A field for the value, and a box for NULL. `changed` is told the new value as SQL, or that it is as it was. */
function inputs(column: Column, value: Value, changed: (sql: string | undefined) => void): HTMLElement {
  const isFixed = column.generated || value instanceof Uint8Array || (value !== null && literal(value) === undefined);
  const before = value instanceof Uint8Array ? "a blob" : value === null ? "" : String(value);
  const lines = before.includes("\n") ? "textarea" : "input";
  const text = el(lines, { "aria-label": column.name, autocomplete: "off", spellcheck: "false", disabled: isFixed });
  const empty = el("input", { type: "checkbox", disabled: isFixed || column.notNull || column.key > 0 });
  text.value = before;
  empty.checked = value === null;
  const tell = () => {
    const isSame = empty.checked ? value === null : value !== null && text.value === before;
    changed(isSame ? undefined : empty.checked ? "NULL" : typed(text.value, column, value));
  };
  text.addEventListener("input", () => {
    empty.checked = false;
    tell();
  });
  empty.addEventListener("change", tell);
  return el("div.field", {}, el("span", {}, column.name), text, el("label", {}, empty, " NULL"));
}

/** What was typed, as SQL: a number where the column, or the value before, is one. */
function typed(text: string, column: Column, before: Value): string {
  const isText = holdsText(column.type) || (column.type === "" && typeof before === "string");
  return literal((isText ? undefined : numberIn(text)) ?? text) ?? "NULL";
}

function show(sql: string): void {
  statement = sql;
  say($("row-sql"), sql || "Nothing is changed yet.");
  button.disabled = sql === "";
}

$("row-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  const name = database();
  if (!name || statement === "" || button.disabled) return;
  button.disabled = true;
  try {
    saw(name, (await run(name, statement)).bookmark);
    dialog.close();
    touch();
    refresh();
  } catch (error) {
    button.disabled = false;
    say($("row-notice"), error instanceof ApiError ? error.message : String(error));
  }
});
$("row-close").addEventListener("click", () => dialog.close());
