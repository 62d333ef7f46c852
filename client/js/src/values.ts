/**
 * Values in JSON, both ways.
 *
 * | JavaScript | `values: "d1"` | `values: "exact"` |
 * |---|---|---|
 * | number | REAL | INTEGER if it is a whole number, otherwise REAL |
 * | bigint | refused | INTEGER, 64 bits |
 * | boolean | 1 or 0 | 1 or 0 |
 * | string, null | TEXT, NULL | TEXT, NULL |
 * | bytes | BLOB | BLOB |
 *
 * Back come numbers, of which large integers lose digits, and blobs as arrays of numbers: the way D1 has it.
 * With `exact` integers that a number cannot hold are bigints, and blobs are `Uint8Array`s.
 */

import { refused } from "./error.js";

/** How values travel. */
export type Form = "d1" | "exact";

const INTEGER_MIN = -(2n ** 63n);
const INTEGER_MAX = 2n ** 63n - 1n;
/** Bytes that are made characters in one call, which has a limit of arguments. */
const CHUNK_BYTES = 8192;
/** The fewest digits of an integer that a number may not hold. */
const LONG_DIGITS = 16;

/** A parameter as JSON text, or an error as D1's binding throws it. */
export function encode(value: unknown, form: Form): string {
  switch (typeof value) {
    case "string":
      return JSON.stringify(value);
    case "number":
      if (form === "exact" && Math.abs(value) === Number.POSITIVE_INFINITY) return `{"real":"${value}"}`;
      return JSON.stringify(value);
    case "boolean":
      return value ? "1" : "0";
    case "bigint":
      if (form === "exact" && value >= INTEGER_MIN && value <= INTEGER_MAX) return value.toString();
      break;
    case "object": {
      if (value === null) return "null";
      const bytes = bytesOf(value);
      if (bytes !== undefined) return form === "exact" ? `{"base64":"${base64(bytes)}"}` : `[${bytes.join()}]`;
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
  if (form === "d1") return JSON.parse(text);
  return JSON.parse(markLong(text), (_, value) => untagged(value));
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
