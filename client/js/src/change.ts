/** The events of a stream of changes. */

/** Columns with their values, without loss: an integer that a number cannot hold is a bigint. */
type Row = Record<string, null | number | bigint | string | Uint8Array>;

/** A transaction, or a part of a large transaction or of a snapshot. Without changes, it only moves the cursor. */
export interface ChangeEvent {
  /** Store it after handling the event, and resume with it as `since`. */
  cursor: string;
  /** The state after the whole transaction or snapshot. */
  bookmark: string;
  /** Whether the consumer now has the whole state at `bookmark`. */
  last: boolean;
  /** Set on the parts of a snapshot. */
  snapshot?: boolean;
  /** When the transaction ran, in milliseconds since 1970. */
  ts_ms?: number;
  /** The id of the request that wrote. */
  request?: string;
  changes: Change[];
}

/** A row was created, read for a snapshot, updated or deleted; or a table has changed. */
export type Change =
  | { op: "c" | "r"; table: string; key: Row; after: Row }
  | { op: "u"; table: string; key: Row; before: Row; after: Row }
  | { op: "d"; table: string; key: Row; before: Row }
  | SchemaChange
  | { op: "rename"; table: string; from: string }
  | { op: "drop" | "truncate" | "touched"; table: string };

interface SchemaChange {
  op: "schema";
  table: string;
  /** The old `CREATE` statement, if the table existed. */
  before: string | null;
  after: string;
  columns: { name: string; type: string }[];
  key: string[];
  /** The values that existing rows have in added columns. */
  added: Row;
}
