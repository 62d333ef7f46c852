/** The rows that a page shows: the node's answer with the optimistic changes over it. */

import { refused, type TidemarkError } from "../error.js";
import { encode } from "../values.js";
import type { AnyApi, Args, ReadName, Row } from "./api.js";

export type Rows = readonly Readonly<Record<string, unknown>>[];

/**
 * Changes the rows of live queries until the write has reached them. A change finds its row by the column `key`, because the
 * node's own row may arrive before the answer to the write.
 */
export interface Local<Api extends AnyApi> {
  /** Replaces the row with the same key, or else adds this one, by default at the end. */
  put<N extends ReadName<Api>>(
    name: N,
    args: Args<Api, N>,
    key: keyof Row<Api, N>,
    row: Row<Api, N>,
    place?: "start" | "end",
  ): void;
  /** Changes some columns of the row with the same key, if there is one. */
  update<N extends ReadName<Api>, K extends keyof Row<Api, N>>(
    name: N,
    args: Args<Api, N>,
    key: K,
    columns: Pick<Row<Api, N>, K> & Partial<Row<Api, N>>,
  ): void;
  /** Removes the row whose key has this value. */
  remove<N extends ReadName<Api>, K extends keyof Row<Api, N>>(
    name: N,
    args: Args<Api, N>,
    key: K,
    value: Row<Api, N>[K],
  ): void;
}

/** One optimistic change of one query. */
export interface Edit {
  /** The query, as `queryKey` names it. */
  query: string;
  apply(rows: Rows): Rows;
}

/** Returns the edits that `change` makes. */
export function recordEdits<Api extends AnyApi>(change: (local: Local<Api>) => void): Edit[] {
  type Fields = Record<PropertyKey, unknown>;
  const edits: Edit[] = [];
  const add = (name: string, args: object, apply: Edit["apply"]) => edits.push({ query: queryKey(name, args), apply });
  const has = (key: PropertyKey, value: unknown) => (row: Fields) => toJson(row[key]) === toJson(value);
  change({
    put(name, args, key, given, place = "end") {
      const row: Fields = { ...given };
      const isSame = has(key, row[key]);
      add(name, args, (rows) => {
        if (rows.some(isSame)) return rows.map((old) => (isSame(old) ? row : old));
        return place === "start" ? [row, ...rows] : [...rows, row];
      });
    },
    update(name, args, key, given) {
      const columns: Fields = { ...given };
      const isSame = has(key, columns[key]);
      add(name, args, (rows) => rows.map((old) => (isSame(old) ? { ...old, ...columns } : old)));
    },
    remove(name, args, key, value) {
      add(name, args, (rows) => rows.filter((old) => !has(key, value)(old)));
    },
  });
  return edits;
}

/** Returns `rows`, but with the objects of `old` for all that are equal, and `old` itself if nothing has changed. */
export function keepingIdentity(old: Rows | undefined, rows: Rows): Rows {
  const unused = new Map<string, Rows[number][]>();
  for (const row of [...(old ?? [])].reverse()) {
    const text = toJson(row);
    const equal = unused.get(text);
    if (equal) equal.push(row);
    else unused.set(text, [row]);
  }
  const kept = rows.map((row) => unused.get(toJson(row))?.pop() ?? Object.freeze(row));
  return old?.length === kept.length && kept.every((row, at) => row === old[at]) ? old : Object.freeze(kept);
}

/** Equal arguments give an equal text, in whichever order they were written. */
export function queryKey(name: string, args: object): string {
  return `${name} ${toJson(args)}`;
}

/** Returns the error for an argument that JSON cannot express, if there is one. */
export function refusalOf(name: string, args: object): TidemarkError | undefined {
  const found = Object.entries(args).find(([, value]) => typeof value === "number" && !Number.isFinite(value));
  return found && refused(name, `the argument ${found[0]} is ${found[1]}`);
}

/** Writes arguments as a node reads them. Unlike `JSON.stringify`, it sorts members, and takes bigints and bytes. */
export function toJson(value: unknown, depth = 0): string {
  if (value === undefined || value === null) return "null";
  if (typeof value === "bigint" || value instanceof ArrayBuffer || ArrayBuffer.isView(value))
    return encode(value, "exact");
  // JSON would turn these into null, and they would equal it as keys. Inside a JSON argument, null is usual.
  if (depth < 2 && typeof value === "number" && !Number.isFinite(value)) return `{"real":"${value}"}`;
  if (typeof value !== "object" || "toJSON" in value) return JSON.stringify(value) ?? "null";
  if (Array.isArray(value)) return `[${value.map((item) => toJson(item, depth + 1)).join()}]`;
  const members = Object.entries(value).filter(([, member]) => member !== undefined);
  members.sort(([one], [other]) => (one < other ? -1 : 1));
  return `{${members.map(([name, member]) => `${JSON.stringify(name)}:${toJson(member, depth + 1)}`).join()}}`;
}
