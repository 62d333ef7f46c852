/** The options and results of reverting a transaction. */

export interface RevertOptions {
  /** The last transaction of a range. */
  through?: string | undefined;
  /** The tables to revert. Without any, it is all that the transactions changed. */
  tables?: string[] | undefined;
  /** If a value was changed since: change nothing at all, which is the default, keep that value, or overwrite it. */
  conflicts?: "stop" | "keep" | "overwrite" | undefined;
  /** The bookmark of a preview. What was written after that is never overwritten. */
  previewed?: string | undefined;
}

export interface RevertCounts {
  inserted: number;
  updated: number;
  deleted: number;
  /** The rows with a conflict that keep a later value, or stay away. */
  kept: number;
  /** The rows with a conflict that lose a later value. */
  overwritten: number;
}

/** What a revert would do to one table. */
export interface RevertedTable extends RevertCounts {
  name: string;
  schema?: "created" | "dropped";
  /** A few of the rows that would change, with their columns and values as SQL. */
  rows: { key: string; before?: [string, string][]; after?: [string, string][] }[];
  /** A few of the conflicts. */
  conflicts: { key: string; reason: string }[];
}

export interface RevertPreview {
  /** The state in which the revert was tried. */
  bookmark: string;
  /** The number of transactions since. What they derived from the reverted values stays. */
  later_transactions: number;
  tables: RevertedTable[];
  /** What else the transactions changed, and the revert leaves as it is. */
  notes: string[];
}

export interface Reverted {
  /** The state after the revert, which also names the revert's own transaction. */
  bookmark: string;
  /** A retry lacks this if the first answer was not kept. */
  rows?: RevertCounts;
}
