// One row as a form, to add, read, change or delete it. The statement is shown before it runs.

import type { Value } from "../api.js";
import { $, attempt, el, messageOf, say } from "../dom.js";
import { bytes } from "../format.js";
import { save } from "../save.js";
import type { Column } from "../schema.js";
import { type Change, Changes } from "./changes.js";
import { choiceButtons, choicesOf } from "./choices.js";
import { cellOf, type Reader, type Row } from "./reader.js";
import { isLarge, textOf, typedValue } from "./values.js";

/** Larger blobs are not shown as digits. */
const TYPED_BLOB_BYTES_MAX = 16 << 10;
const LINES_MAX = 10;

const dialog = $<HTMLDialogElement>("row-dialog");
const button = $<HTMLButtonElement>("row-run");
const notice = $("row-notice");

interface Form {
  reader: Reader;
  /** Without a row, the form adds one. */
  row?: Row;
  /** The form takes over these edits of the grid. */
  unsaved?: Change;
  focus?: string;
  /** These lead to the rows that refer to this one. */
  links?: HTMLElement[];
  /** This is shown before the row is deleted. */
  cascade?: string;
  saved: (added: Row | undefined) => void;
}

export function openForm({ reader, row, unsaved, focus, links = [], cascade = "", saved }: Form): void {
  const changes = new Changes(reader);
  const isFixed = reader.readOnly !== null || row?.id === null;
  const show = () => {
    say($("row-sql"), isFixed ? "" : changes.text() || "Nothing is changed yet.");
    say(button, row && changes.of(row)?.deletes ? "Delete" : "Save");
    button.disabled = changes.size === 0;
  };
  if (!row) changes.added = new Map();
  if (unsaved) for (const [name, value] of unsaved.values) changes.set(unsaved.row, name, value);
  const fields = reader.table.columns.map((column) =>
    field(changes, row, column, isFixed || column.generated, (value) => {
      if (row) {
        changes.setDeleted(row, false);
        changes.set(row, column.name, value ?? null);
      } else if (value === undefined) changes.added?.delete(column.name);
      else changes.added?.set(column.name, value);
      show();
    }),
  );
  say($("row-title"), `${row ? "A row of" : "New row in"} ${reader.table.name}`);
  say(notice, "");
  $("row-fields").replaceChildren(...fields);
  if (links.length > 0) $("row-fields").append(el("p.referrers", {}, "Rows that refer to this one: ", ...links));
  button.hidden = isFixed;
  $("row-delete").hidden = isFixed || !row;
  $("row-delete").onclick = () => {
    if (row) changes.setDeleted(row, true);
    say(notice, cascade);
    show();
  };
  dialog.onsubmit = async (event) => {
    event.preventDefault();
    await attempt(button, notice, async () => {
      const added = await changes.save();
      dialog.close();
      saved(added);
    });
    show();
  };
  show();
  dialog.showModal();
  fields[reader.table.columns.findIndex(({ name }) => name === focus)]?.querySelector("textarea")?.focus();
}

/** Draws a field and a box for NULL. `changed` gets no value if a new row is to have the column's default. */
function field(
  changes: Changes,
  row: Row | undefined,
  column: Column,
  isFixed: boolean,
  changed: (value?: Value) => void,
) {
  const cell = row ? changes.cell(row, column.name) : null;
  const size = isLarge(cell) ? cell.bytes : cell instanceof Uint8Array ? cell.length : 0;
  const before = isLarge(cell) || size > TYPED_BLOB_BYTES_MAX ? undefined : cell;
  const readonly = isFixed || before === undefined;
  const text = el("textarea", { "aria-label": column.name, autocapitalize: "off", spellcheck: "false", readonly });
  const isNull = el("input", { type: "checkbox", disabled: readonly, "aria-label": `${column.name} is NULL` });
  text.value = before === undefined ? `${bytes(size)}: too large to show` : textOf(before);
  text.placeholder = row ? "" : defaultOf(column, changes.reader);
  isNull.checked = !!row && cell === null;
  const original = text.value;
  const fit = () => {
    text.rows = Math.min(Math.max(text.value.split("\n").length, Math.ceil(text.value.length / 50)), LINES_MAX);
  };
  const tell = () => {
    text.setCustomValidity("");
    try {
      if (isNull.checked) changed(null);
      else if (text.value === original && (!row || before !== null)) changed(row && before);
      else changed(typedValue(text.value, column, before ?? null));
    } catch (error) {
      text.setCustomValidity(messageOf(error));
    }
    say(notice, text.validationMessage);
  };
  text.addEventListener("input", () => {
    isNull.checked = false;
    fit();
    tell();
  });
  text.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing || text.rows > 1) return;
    event.preventDefault();
    button.click();
  });
  isNull.addEventListener("change", tell);
  fit();
  return el(
    "div.field",
    {},
    el("span", {}, el("b", {}, column.name), el("small", {}, column.type.toLowerCase())),
    row && size > 0 ? downloadButton(changes.reader, row, column.name) : null,
    column.notNull || column.key > 0 ? null : el("label", {}, isNull, " NULL"),
    text,
    readonly ? null : choiceButtons(choicesOf(changes.reader.table, column), text),
  );
}

/** Says what a new row gets if the field stays empty. */
function defaultOf({ generated, fallback, key, notNull }: Column, { table }: Reader): string {
  if (generated) return "generated";
  if (key > 0 && !table.indexes.some(({ primary }) => primary)) return "automatic";
  return fallback ?? (notNull || key > 0 ? "required" : "NULL");
}

function downloadButton(reader: Reader, row: Row, column: string): HTMLElement {
  const download = el("button.quiet", { type: "button", "aria-label": `Download ${column}` }, "Download");
  download.addEventListener("click", () =>
    attempt(download, notice, async () => {
      const whole = await reader.reread(row, Number.MAX_SAFE_INTEGER);
      if (!whole) throw new Error("The row no longer exists.");
      const value = cellOf(whole, column) as Value;
      const name = `${reader.database}-${reader.table.name}-${column}`;
      if (value instanceof Uint8Array) save(`${name}.bin`, "application/octet-stream", value.slice());
      else save(`${name}.txt`, "text/plain", textOf(value));
    }),
  );
  return download;
}

$("row-close").addEventListener("click", () => dialog.close());
addEventListener("popstate", () => dialog.close());
