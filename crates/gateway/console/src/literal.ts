// Values as SQL has them, for statements that a person reads before they run.

import type { Value } from "./api.js";

/** `undefined`: no literal stands for it. */
export function literal(value: Value): string | undefined {
  if (value === null) return "NULL";
  if (value instanceof Uint8Array) {
    return `x'${Array.from(value, (byte) => byte.toString(16).padStart(2, "0")).join("")}'`;
  }
  if (typeof value === "string") return value.includes("\0") ? undefined : `'${value.replaceAll("'", "''")}'`;
  if (typeof value === "number" && !Number.isFinite(value)) return value > 0 ? "9e999" : "-9e999";
  return String(value);
}

/** The number that a text is, with all its digits. */
export function numberIn(text: string): number | bigint | undefined {
  const trimmed = text.trim();
  if (/^-?\d{1,18}$/.test(trimmed)) return BigInt(trimmed);
  // Of the other ways to write one, SQLite reads none but these.
  return /^-?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?$/i.test(trimmed) ? Number(trimmed) : undefined;
}

/** Whether a column with this declared type makes text of numbers. */
export const holdsText = (type: string): boolean => !/INT/i.test(type) && /CHAR|CLOB|TEXT/i.test(type);
