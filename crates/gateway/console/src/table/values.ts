// Converts between stored values and the text that a person reads or types.

import type { Value } from "../api.js";
import { hex } from "../save.js";
import type { Column } from "../schema.js";

/** This stands for a value that was too large to fetch. */
export interface Large {
  isBlob: boolean;
  bytes: number;
  start: string;
}

export type Cell = Value | Large;

const NUMERIC_TYPE = /^((TINY|SMALL|MEDIUM|BIG)?INT(EGER|\d)?|REAL|FLOAT|DOUBLE|DECIMAL)\b/i;

export const isLarge = (cell: Cell): cell is Large => typeof cell === "object" && cell !== null && "isBlob" in cell;

/** Whether the node would find this value again. Text that is not UTF-8 arrives with replacement characters. */
export const isExact = (cell: Cell): cell is Value =>
  !isLarge(cell) && !(typeof cell === "string" && cell.includes("\ufffd"));

export function isSame(a: Cell, b: Cell): boolean {
  if (isLarge(a) && isLarge(b)) return a.isBlob === b.isBlob && a.bytes === b.bytes && a.start === b.start;
  return a === b || (a instanceof Uint8Array && b instanceof Uint8Array && a.join() === b.join());
}

/** Turns a value from an answer into a parameter of a batch, where only a bigint is an INTEGER. */
export const asParam = (value: Value): Value => (Number.isSafeInteger(value) ? BigInt(value as number) : value);

/** Whether a column with this declared type makes text of numbers. */
export const holdsText = (type: string): boolean => !/INT/i.test(type) && /CHAR|CLOB|TEXT/i.test(type);

/** Writes a value as SQL, for a person to read. Statements send their values as parameters. */
export function literal(value: Value): string {
  if (value === null) return "NULL";
  return typeof value === "string" ? `'${value.replaceAll("'", "''")}'` : textOf(value);
}

/** Returns the text that a field shows for a value. */
export function textOf(value: Value): string {
  if (value instanceof Uint8Array) return `x'${hex(value)}'`;
  if (typeof value !== "number") return String(value ?? "");
  if (!Number.isFinite(value)) return value > 0 ? "9e999" : "-9e999";
  return Math.abs(value) > Number.MAX_SAFE_INTEGER ? value.toExponential() : String(value);
}

/** Reads a number. An integer beyond 64 bits is none, because it would lose digits. */
export function numberIn(text: string): number | bigint | undefined {
  const trimmed = text.trim();
  if (/^[+-]?\d+$/.test(trimmed)) {
    const integer = BigInt(trimmed);
    return BigInt.asIntN(64, integer) === integer ? integer : undefined;
  }
  return /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i.test(trimmed) ? Number(trimmed) : undefined;
}

export function blobIn(text: string): Uint8Array | undefined {
  const digits = /^x'([0-9a-f]*)'$/i.exec(text.trim())?.[1];
  if (digits === undefined || digits.length % 2 === 1) return undefined;
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => Number.parseInt(pair, 16));
}

/** SQLite would keep `true` as a text, which a condition takes for false. */
function booleanIn(text: string, column: string): Value {
  const word = text.trim().toLowerCase();
  if (word === "") return null;
  if (word === "true" || word === "false") return BigInt(word === "true");
  throw new Error(`${column} holds booleans, and "${text}" is not one. Write true, false, 1 or 0.`);
}

/** Reads what was typed over `before`. Throws where a slip would change the type of the value or lose digits. */
export function typedValue(text: string, { name, type }: Pick<Column, "name" | "type">, before: Value): Value {
  if (before instanceof Uint8Array) {
    const blob = blobIn(text);
    if (!blob) throw new Error(`${name} holds bytes. Write pairs of hexadecimal digits, as in x'00ff'.`);
    return blob;
  }
  const wasText = typeof before === "string";
  const isUntyped = /^(ANY)?$|BLOB/i.test(type);
  // A browser's text field turns every line end into LF.
  const kept = wasText && before.includes("\r\n") ? text.replace(/\r?\n/g, "\r\n") : text;
  if (holdsText(type) || (isUntyped && (wasText || /^0\d/.test(text)))) return kept;
  const value = numberIn(text) ?? blobIn(text);
  if (value !== undefined) return value;
  if (!isUntyped && /^[+-]?\d+$/.test(text.trim())) {
    throw new Error(`${name} cannot hold ${text} without losing digits: an integer has 64 bits.`);
  }
  if (!wasText && /^BOOL/i.test(type)) return booleanIn(text, name);
  if (wasText || !NUMERIC_TYPE.test(type)) return kept;
  if (text.trim() === "") return null;
  throw new Error(`${name} holds numbers, and "${text}" is not one. Write it like 1234.5.`);
}
