/**
 * Values in JSON, both ways. They always travel in the exact form, so that no integer is rounded.
 *
 * With `values: "d1"`, a small number is bound as a REAL, a blob arrives as an array, and an infinity is `null`.
 */

import { refused } from "./error.js";

/** How a program sees values. */
export type Form = "d1" | "exact";

/** Bytes that are made characters in one call, which has a limit of arguments. */
const CHUNK_BYTES = 8192;
/** The fewest digits of an integer that a number may not hold. */
const LONG_DIGITS = 16;
/** JSON without a match needs no reviver, which is several times slower. */
const NEEDS_REVIVER = /\d{16}|\{"(base64|real)"|-0\.0/;

/** Says why this number is no parameter, if JSON writes it as an integer whose last digits may be lost already. */
export function roundingOf(value: unknown): string | undefined {
  if (typeof value !== "number" || !(Math.abs(value) >= 2 ** 53 && Math.abs(value) < 1e21)) return undefined;
  return `${value}, which a number may have rounded: use a bigint`;
}

/** A parameter as JSON text, or an error as D1's binding throws it. */
export function encode(value: unknown, form: Form): string {
  switch (typeof value) {
    case "string":
      return JSON.stringify(value);
    case "number":
      if (form === "exact" && Math.abs(value) === Number.POSITIVE_INFINITY) return `{"real":"${value}"}`;
      // SQLite turns a REAL into a text of 15 digits, so a longer integer stays an INTEGER.
      if (form === "d1" && Number.isInteger(value) && Math.abs(value) < 1e15) return `${value}.0`;
      return JSON.stringify(value);
    case "boolean":
      return encode(Number(value), form);
    case "bigint":
      if (BigInt.asIntN(64, value) === value) return value.toString();
      break;
    case "object": {
      if (value === null) return "null";
      const bytes = bytesOf(value);
      if (bytes !== undefined) return `{"base64":"${base64(bytes)}"}`;
      break;
    }
  }
  throw refused("D1_TYPE_ERROR", `Type '${typeof value}' not supported for value '${String(value)}'`);
}

function bytesOf(value: object): Uint8Array | undefined {
  if (value instanceof Uint8Array) return value;
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  if (value instanceof ArrayBuffer) return new Uint8Array(value);
  const isByte = (item: unknown) => Number.isInteger(item) && (item as number) >= 0 && (item as number) <= 255;
  return Array.isArray(value) && value.every(isByte) ? Uint8Array.from(value) : undefined;
}

function base64(bytes: Uint8Array): string {
  let characters = "";
  for (let from = 0; from < bytes.length; from += CHUNK_BYTES) {
    characters += String.fromCharCode(...bytes.subarray(from, from + CHUNK_BYTES));
  }
  return btoa(characters);
}

/** An answer's JSON. */
export function decode(text: string, form: Form): unknown {
  if (!NEEDS_REVIVER.test(text)) return JSON.parse(text);
  return JSON.parse(markLong(text), (_, value) => (form === "d1" ? asInD1(untagged(value)) : untagged(value)));
}

function asInD1(value: unknown): unknown {
  // Adding zero turns -0 into 0.
  if (typeof value === "number") return Number.isFinite(value) ? value + 0 : null;
  return value instanceof Uint8Array ? Array.from(value) : value;
}

/** What stands behind an object of one field, the only objects inside a row. */
export function untagged(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  const { base64, real, integer } = value as Record<string, unknown>;
  if (typeof base64 === "string") return Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
  if (typeof real === "string") return Number(real);
  if (typeof integer === "string") return BigInt(integer);
  return value;
}

/**
 * Puts integers into `{"integer":"…"}` that a number cannot hold: `JSON.parse` would round them.
 *
 * A search from one string or number to the next, because one pattern for whole strings would overflow the stack of
 * some engines with a text of megabytes.
 */
export function markLong(text: string): string {
  const token = /"|-?\d[\d.eE+-]*/g;
  let marked = "";
  let copied = 0;
  for (let found = token.exec(text); found !== null; found = token.exec(text)) {
    const [start] = found;
    if (start === '"') {
      token.lastIndex = endOfString(text, found.index + 1);
    } else if (start.length >= LONG_DIGITS && /^-?\d+$/.test(start) && !Number.isSafeInteger(Number(start))) {
      marked += `${text.slice(copied, found.index)}{"integer":"${start}"}`;
      copied = token.lastIndex;
    }
  }
  return copied === 0 ? text : marked + text.slice(copied);
}

/** Index behind the quote that ends the string whose first character is at `from`. */
function endOfString(text: string, from: number): number {
  for (let quote = text.indexOf('"', from); quote !== -1; quote = text.indexOf('"', quote + 1)) {
    let escapes = quote;
    while (escapes > from && text[escapes - 1] === "\\") escapes -= 1;
    if ((quote - escapes) % 2 === 0) return quote + 1;
  }
  return text.length;
}
