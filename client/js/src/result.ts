/** What comes back, in the forms that D1's binding gives it. */

/** The node's account of one statement. */
export interface Meta {
  /** Milliseconds in SQLite, without the network. */
  duration: number;
  /** Bytes of the database file after the statement. */
  size_after: number;
  rows_read: number;
  rows_written: number;
  /** Beyond 2^53 it is a bigint. The type is that of D1. */
  last_row_id: number;
  /** Whether the statement wrote. */
  changed_db: boolean;
  /** Rows changed, those of triggers and cascades included. */
  changes: number;
  served_by_region?: string;
  served_by_primary?: boolean;
  timings?: { sql_duration_ms: number };
  /** How many times the request was sent. */
  total_attempts?: number;
}

/** The rows of one statement. */
export interface Result<T = Record<string, unknown>> {
  success: true;
  results: T[];
  meta: Meta & Record<string, unknown>;
}

/** What `exec` did. */
export interface ExecResult {
  /** Lines that held a statement. */
  count: number;
  /** Milliseconds in SQLite. */
  duration: number;
}

/** One element of a node's answer: the rows of one text of SQL. */
export interface Element {
  results: { columns: string[]; rows: unknown[][] };
  meta: Meta & Record<string, unknown>;
}

export function objects<T>({ results, meta }: Element): Result<T> {
  return { success: true, results: named(results.columns, results.rows), meta };
}

/** The rows as objects. Of columns with the same name the last one counts. */
export function named<T>(columns: string[], rows: unknown[][]): T[] {
  return rows.map((row) => {
    const object: Record<string, unknown> = {};
    for (const [at, column] of columns.entries()) {
      // Plain assignment would take a column of this name for the prototype.
      if (column === "__proto__") {
        Object.defineProperty(object, column, { value: row[at], enumerable: true, configurable: true, writable: true });
      } else {
        object[column] = row[at];
      }
    }
    return object as T;
  });
}

/** Whether a node can have written this. */
export function isElement(value: unknown): value is Element {
  const element = value as Partial<Element> | null;
  return (
    typeof element === "object" &&
    typeof element?.meta === "object" &&
    Array.isArray(element.results?.columns) &&
    Array.isArray(element.results.rows)
  );
}
