/** The public types of 0.1.0 (commit c6b0eee), compared with the present ones. `compare.ts` has the rules. */

import * as main from "tidemark-client";
import { type Compared, type Song, some } from "./compare.js";

main.connect satisfies Connect;
some<main.Database>() satisfies Database;
main.Database satisfies object;
"unchanged" satisfies Compared<Options, main.Options>;
some<main.Session>() satisfies Session;
main.Session satisfies object;
"unchanged" satisfies Compared<Outcome, main.Outcome>;
some<main.TidemarkError>() satisfies TidemarkError;
main.TidemarkError satisfies new (
  prefix: string,
  reason: string,
  particulars: Particulars,
) => TidemarkError;
"unchanged" satisfies Compared<ExecResult, main.ExecResult>;
"unchanged" satisfies Compared<Meta, main.Meta>;
"unchanged" satisfies Compared<Result<Song>, main.Result<Song>>;
"unchanged" satisfies Compared<Result, main.Result>;
some<main.Statement>() satisfies Statement;
main.Statement satisfies object;

type Connect = (options: Options) => main.Database;

interface Database extends Runner {
  exec: (sql: string) => Promise<ExecResult>;
  withSession: (start?: Constraint | (string & {})) => main.Session;
  dump: () => Promise<ArrayBuffer>;
}

interface Options {
  url: string | readonly string[];
  database: string;
  token?: string | undefined;
  deadline?: number | undefined;
  values?: Form | undefined;
  fetch?: Fetch | undefined;
}

interface Session extends Runner {
  getBookmark: () => string | null;
}

type Outcome = "failed" | "unknown" | "committed";

interface TidemarkError extends Error {
  readonly outcome: Outcome;
  readonly kind: string | undefined;
  readonly request: string | undefined;
  retry: () => Promise<unknown>;
}

interface ExecResult {
  count: number;
  duration: number;
}

interface Meta {
  duration: number;
  size_after: number;
  rows_read: number;
  rows_written: number;
  last_row_id: number;
  changed_db: boolean;
  changes: number;
  served_by_region?: string;
  served_by_primary?: boolean;
  timings?: {
    sql_duration_ms: number;
  };
  total_attempts?: number;
}

interface Result<T = Record<string, unknown>> {
  success: true;
  results: T[];
  meta: Meta & Record<string, unknown>;
}

interface Statement {
  bind: (...values: unknown[]) => main.Statement;
  all: <T = Record<string, unknown>>() => Promise<Result<T>>;
  run: <T = Record<string, unknown>>() => Promise<Result<T>>;
  first: (<T = unknown>(column: string) => Promise<T | null>) & (<T = Record<string, unknown>>() => Promise<T | null>);
  raw: (<T = unknown[]>(options: { columnNames: true }) => Promise<[string[], ...T[]]>) &
    (<T = unknown[]>(options?: { columnNames?: false }) => Promise<T[]>);
}

interface Runner {
  prepare: (sql: string) => main.Statement;
  batch: <T = Record<string, unknown>>(statements: main.Statement[]) => Promise<Result<T>[]>;
}

type Constraint = "first-primary" | "first-unconstrained";

type Form = "d1" | "exact";

type Fetch = (url: string, init: RequestInit) => Promise<Response>;

interface Particulars {
  outcome: Outcome;
  kind?: string | undefined;
  request?: string | undefined;
  retry?: (() => Promise<unknown>) | undefined;
}
