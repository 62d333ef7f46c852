/** The public types of 0.2.0 (commit 109fcffe), compared with the present ones. `compare.ts` has the rules. */

import * as main from "tidemark-client";
import { type Compared, type Song, some } from "./compare.js";

"unchanged" satisfies Compared<Change, main.Change>;
"unchanged" satisfies Compared<ChangeEvent, main.ChangeEvent>;
"unchanged" satisfies Compared<ChangesOptions, main.ChangesOptions>;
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
"unchanged" satisfies Compared<Status, main.Status>;
"unchanged" satisfies Compared<LiveResult<Song>, main.LiveResult<Song>>;
"unchanged" satisfies Compared<LiveResult, main.LiveResult>;
"unchanged" satisfies Compared<Watch, main.Watch>;
"unchanged" satisfies Compared<WatchOptions, main.WatchOptions>;

some<main.WatchOptions>().token?.trim() satisfies string | undefined;
some<Parameters<main.Statement["watch"]>[1]>()?.token satisfies string | undefined;

type Change =
  | { op: "c" | "r"; table: string; key: ChangedRow; after: ChangedRow }
  | { op: "u"; table: string; key: ChangedRow; before: ChangedRow; after: ChangedRow }
  | { op: "d"; table: string; key: ChangedRow; before: ChangedRow }
  | SchemaChange
  | { op: "rename"; table: string; from: string }
  | { op: "drop" | "truncate" | "touched"; table: string };

interface ChangeEvent {
  cursor: string;
  bookmark: string;
  last: boolean;
  snapshot?: boolean;
  ts_ms?: number;
  request?: string;
  changes: Change[];
}

interface ChangesOptions {
  since?: string | Date | undefined;
  until?: string | undefined;
  net?: boolean | undefined;
  tables?: readonly string[] | undefined;
  signal?: AbortSignal | undefined;
  onStatus?: StatusListener | undefined;
}

type Connect = (options: Options) => main.Database;

interface Database extends Runner {
  exec: (sql: string) => Promise<ExecResult>;
  changes: (options?: ChangesOptions) => AsyncGenerator<ChangeEvent, void>;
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
  WebSocket?: SocketClass | undefined;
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
  watch: <T = Record<string, unknown>>(callback: (result: LiveResult<T>) => void, options?: WatchOptions) => Watch;
}

type Status = "live" | "stale" | "offline";

interface LiveResult<T = Record<string, unknown>> {
  results: T[];
  columns: string[];
  rows: unknown[][];
  bookmark: string;
}

interface Watch {
  readonly status: Status | "connecting" | "closed";
  readonly bookmark: string | null;
  reach(bookmark?: string | null): Promise<void>;
  close(): void;
}

interface WatchOptions {
  token?: string | undefined;
  every?: string | undefined;
  onStatus?: StatusListener | undefined;
  onError?: ((error: main.TidemarkError) => void) | undefined;
}

type ChangedRow = Record<string, null | number | bigint | string | Uint8Array>;

interface SchemaChange {
  op: "schema";
  table: string;
  before: string | null;
  after: string;
  columns: {
    name: string;
    type: string;
  }[];
  key: string[];
  added: ChangedRow;
}

type StatusListener = (status: Status, reason: string) => void;

interface Runner {
  prepare: (sql: string) => main.Statement;
  batch: <T = Record<string, unknown>>(statements: main.Statement[]) => Promise<Result<T>[]>;
}

type Constraint = "first-primary" | "first-unconstrained";

type Form = "d1" | "exact";

type Fetch = (url: string, init: RequestInit) => Promise<Response>;

type SocketClass = new (url: string) => Socket;

interface Particulars {
  outcome: Outcome;
  kind?: string | undefined;
  request?: string | undefined;
  retry?: (() => Promise<unknown>) | undefined;
}

interface Socket {
  send(text: string): void;
  close(): void;
  addEventListener(type: "open" | "message" | "error" | "close", listener: (event: object) => void): void;
}
