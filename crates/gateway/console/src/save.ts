// A result as a file. The forms are those of `tidemark export`.

import { encode } from "../../../../client/js/src/values.js";
import type { Value } from "./api.js";
import { el } from "./dom.js";

interface Rows {
  columns: string[];
  rows: Value[][];
}

/** NULL is an empty cell, an empty text one of two quotes; bytes are hexadecimal digits. */
export function csv({ columns, rows }: Rows, escapesFormulas: boolean): string {
  const line = (cells: string[]) => `${cells.join()}\r\n`;
  const cell = (value: Value) => {
    if (value === null) return "";
    if (value instanceof Uint8Array) return hex(value);
    if (escapesFormulas && isFormula(value)) return quotedCell(`'${value}`);
    return typeof value === "string" ? quotedCell(value) : String(value);
  };
  return line(columns.map(cell)) + rows.map((row) => line(row.map(cell))).join("");
}

/** Whether a spreadsheet would run this value. It runs neither a plain number nor a lone sign. */
export function isFormula(value: Value): boolean {
  if (typeof value !== "string") return false;
  return /^([\t\r]|\s*[=+\-@].)/s.test(value) && !/^ *[+-](\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i.test(value);
}

/** Some spreadsheets also split at semicolons and tabs, where a formula could then begin. */
function quotedCell(text: string): string {
  return text === "" || /[",;\t\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

export function hex(bytes: Uint8Array): string {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** One object a line, with integers of all 64 bits and bytes as base64. Of equal names the last one counts. */
export function jsonLines({ columns, rows }: Rows): string {
  const line = (row: Value[]) => {
    const fields = new Map(columns.map((name, at) => [name, encode(row[at] ?? null, "exact")]));
    return `{${Array.from(fields, ([name, value]) => `${JSON.stringify(name)}:${value}`).join()}}\n`;
  };
  return rows.map(line).join("");
}

/** Has the browser save a file under this name. */
export function save(name: string, type: string, content: BlobPart): void {
  const url = URL.createObjectURL(new Blob([content], { type }));
  el("a", { href: url, download: name }).click();
  // Some browsers begin to read it only after the click.
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}
