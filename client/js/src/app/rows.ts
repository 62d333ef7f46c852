/** Compares rows and arguments by their JSON. */

import { TidemarkError } from "../error.js";
import { encode, roundingOf } from "../values.js";

export type Rows = readonly Readonly<Record<string, unknown>>[];

const LONE_SURROGATE = /\p{Surrogate}/u;

const texts = new WeakMap<object, string>();

/** Returns the JSON of a row. Rows never change, so each is written only once. */
export function textOf(row: Rows[number]): string {
  let text = texts.get(row);
  if (text === undefined) {
    text = toJson(row);
    texts.set(row, text);
  }
  return text;
}

/** Returns `rows`, but with the objects of `old` for all that are equal, and `old` itself if nothing has changed. */
export function keepingIdentity(old: Rows | undefined, rows: Rows): Rows {
  const known = old ?? [];
  // Most changes leave both ends of a list alone, and those need no JSON.
  const shorter = Math.min(known.length, rows.length);
  let [head, tail] = [0, 0];
  while (head < shorter && areIdentical(known[head], rows[head])) head += 1;
  while (head + tail < shorter && areIdentical(known.at(-1 - tail), rows.at(-1 - tail))) tail += 1;
  const unused = new Map<string, Rows[number][]>();
  for (const row of known.slice(head, known.length - tail).reverse()) {
    const text = textOf(row);
    const equal = unused.get(text);
    if (equal) equal.push(row);
    else unused.set(text, [row]);
  }
  const middle = rows
    .slice(head, rows.length - tail)
    .map((row) => unused.get(textOf(row))?.pop() ?? Object.freeze(row));
  const kept = known.slice(0, head).concat(middle, known.slice(known.length - tail));
  return old?.length === kept.length && kept.every((row, at) => row === old[at]) ? old : Object.freeze(kept);
}

/** Whether two rows have the same columns with the very same values. */
function areIdentical(one: Rows[number] = {}, other: Rows[number] = {}): boolean {
  if (one === other) return true;
  const columns = Object.keys(one);
  const isSame = (column: string) => column in other && one[column] === other[column];
  return columns.length === Object.keys(other).length && columns.every(isSame);
}

/** Equal arguments give an equal text, in whichever order they were written. */
export function queryKey(name: string, args: object): string {
  return `${name} ${toJson(args)}`;
}

/** Copies arguments, which the program may change later. Unlike `structuredClone`, it takes the proxies of frameworks. */
export function copyOf<T>(value: T): T {
  if (Array.isArray(value)) return value.map(copyOf) as T;
  if (value?.constructor !== Object) return value;
  return Object.fromEntries(Object.entries(value).map(([name, member]) => [name, copyOf(member)])) as T;
}

/** Returns the error for an argument that a node cannot take, if there is one. */
export function refusalOf(name: string, args: object): TidemarkError | undefined {
  for (const [argument, value] of Object.entries(args)) {
    const flaw = typeof value === "number" && !Number.isFinite(value) ? `is ${value}` : flawIn(value);
    if (!flaw) continue;
    return new TidemarkError(name, `the argument ${argument} ${flaw}`, { outcome: "failed", kind: "bad_request" });
  }
  return undefined;
}

function flawIn(value: unknown): string | undefined {
  const rounding = roundingOf(value);
  if (rounding) return `has ${rounding}`;
  if (typeof value === "bigint" && BigInt.asIntN(64, value) !== value) return `has an integer beyond 64 bits: ${value}`;
  if (typeof value === "string" && LONE_SURROGATE.test(value)) return "has a lone surrogate, such as half an emoji";
  if (typeof value !== "object" || value === null || ArrayBuffer.isView(value) || "toJSON" in value) return undefined;
  return Object.entries(value).flat().map(flawIn).find(Boolean);
}

/** Writes arguments as a node reads them. Unlike `JSON.stringify`, it sorts members, and takes bigints and bytes. */
export function toJson(value: unknown, depth = 0): string {
  if (value === undefined || value === null) return "null";
  if (typeof value === "bigint") return value.toString();
  if (value instanceof ArrayBuffer || ArrayBuffer.isView(value)) return encode(value, "exact");
  // JSON would turn these into null, and they would equal it as keys. Inside a JSON argument, null is usual.
  if (depth < 2 && typeof value === "number" && !Number.isFinite(value)) return `{"real":"${value}"}`;
  if (typeof value !== "object" || "toJSON" in value) return JSON.stringify(value) ?? "null";
  if (Array.isArray(value)) return `[${value.map((item) => toJson(item, depth + 1)).join()}]`;
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  members.sort(([one], [other]) => (one < other ? -1 : 1));
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${toJson(member, depth + 1)}`).join()}}`;
}
