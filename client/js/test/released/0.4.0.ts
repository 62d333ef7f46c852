/** The public types of 0.4.0 (commit b5958142), compared with the present ones. `compare.ts` has the rules. */

import * as main from "tidemark-client";
import * as admin from "tidemark-client/admin";
import * as app from "tidemark-client/app";
import * as libsql from "tidemark-client/libsql";
import * as react from "tidemark-client/react";
import { type Compared, type Song, type Songs, some } from "./compare.js";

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
"unchanged" satisfies Compared<TokenSource, main.TokenSource>;
"unchanged" satisfies Compared<LiveResult<Song>, main.LiveResult<Song>>;
"unchanged" satisfies Compared<LiveResult, main.LiveResult>;
"unchanged" satisfies Compared<Watch, main.Watch>;
"unchanged" satisfies Compared<WatchOptions, main.WatchOptions>;

"unchanged" satisfies Compared<ConnectionOptions, admin.ConnectionOptions>;
"unchanged" satisfies Compared<Access, admin.Access>;
"unchanged" satisfies Compared<Reads, admin.Reads>;
"unchanged" satisfies Compared<CreateOptions, admin.CreateOptions>;
"unchanged" satisfies Compared<EraseOptions, admin.EraseOptions>;
"unchanged" satisfies Compared<NamedDatabase, admin.NamedDatabase>;
"unchanged" satisfies Compared<DatabaseInfo, admin.DatabaseInfo>;
"unchanged" satisfies Compared<MatchedDatabase, admin.MatchedDatabase>;
"unchanged" satisfies Compared<Erasure, admin.Erasure>;
admin.connectAdmin satisfies ConnectAdmin;
some<admin.Admin>() satisfies Admin;
admin.Admin satisfies object;

"unchanged" satisfies Compared<AnyApi, app.AnyApi>;
"unchanged" satisfies Compared<Args<Songs, "add">, app.Args<Songs, "add">>;
"unchanged" satisfies Compared<ReadName<Songs>, app.ReadName<Songs>>;
"unchanged" satisfies Compared<Row<Songs, "all">, app.Row<Songs, "all">>;
"unchanged" satisfies Compared<Reason<Songs, "add">, app.Reason<Songs, "add">>;
"unchanged" satisfies Compared<Reason<Refusing, "add">, app.Reason<Refusing, "add">>;
"unchanged" satisfies Compared<List<Song>, app.List<Song>>;
"unchanged" satisfies Compared<ListSnapshot<Song>, app.ListSnapshot<Song>>;
"unchanged" satisfies Compared<Local<Songs>, app.Local<Songs>>;
"unchanged" satisfies Compared<LocalRows<Songs>, app.LocalRows<Songs>>;
"unchanged" satisfies Compared<Which<Songs, "all">, app.Which<Songs, "all">>;
"unchanged" satisfies Compared<Snapshot<Song>, app.Snapshot<Song>>;
"unchanged" satisfies Compared<Outcome, app.Outcome>;
some<app.TidemarkError>() satisfies TidemarkError;
app.TidemarkError satisfies new (
  prefix: string,
  reason: string,
  particulars: Particulars,
) => TidemarkError;
"unchanged" satisfies Compared<TokenSource, app.TokenSource>;
"unchanged" satisfies Compared<AppOptions, app.AppOptions>;
"unchanged" satisfies Compared<CallOptions<Songs, "add">, app.CallOptions<Songs, "add">>;
"unchanged" satisfies Compared<CallOptions<Songs, "add", Song>, app.CallOptions<Songs, "add", Song>>;
app.connectApp satisfies ConnectApp;
some<app.App<Songs>>() satisfies App<Songs>;
app.App satisfies object;

"unchanged" satisfies Compared<CookieOptions, libsql.CookieOptions>;
libsql.bookmarks satisfies Bookmarks;
libsql.withBookmarkCookie satisfies WithBookmarkCookie;
libsql.bookmarkCookie satisfies BookmarkCookie;

react.useQuery satisfies UseQuery;
react.useList satisfies UseList;
react.useCall satisfies UseCall;

some<main.Statement>().watch(() => {}, { token: async () => "token" });
some<main.Statement>().watch(() => {}, some<main.WatchOptions>());
// @ts-expect-error: a promise is no token.
some<main.Statement>().watch(() => {}, { token: Promise.resolve("token") });

type Refusing = { add: Songs["add"] & { reason: "taken" } };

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

interface Options extends ConnectionOptions {
  database: string;
  values?: Form | undefined;
  WebSocket?: SocketClass | undefined;
}

interface Session extends Runner {
  getBookmark: () => string | null;
}

type Outcome = "failed" | "unknown" | "committed";

interface TidemarkError extends Error {
  readonly outcome: Outcome;
  readonly kind: string | undefined;
  readonly reason: string | undefined;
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
  watch: <T = Record<string, unknown>>(callback: (result: LiveResult<T>) => void, options?: WatchArgument) => Watch;
}

type Status = "live" | "stale" | "offline";

type TokenSource = () => string | null | undefined | Promise<string | null | undefined>;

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
  // biome-ignore lint/suspicious/noExplicitAny: the release declared it so.
  token?: any;
  every?: string | undefined;
  onStatus?: StatusListener | undefined;
  onError?: ((error: main.TidemarkError) => void) | undefined;
}

interface ConnectionOptions {
  url: string | readonly string[];
  token?: string | undefined;
  deadline?: number | undefined;
  fetch?: Fetch | undefined;
}

type Access = "full" | "read" | "none";

type Reads = "session" | "fresh" | "global";

interface CreateOptions {
  template?: string | undefined;
  location?: string | undefined;
  jurisdiction?: string | undefined;
  sizeLimit?: number | undefined;
  reads?: Reads | undefined;
}

interface EraseOptions {
  branches?: "erase" | "keep" | undefined;
}

interface NamedDatabase {
  uuid: string;
  name: string;
}

interface DatabaseInfo extends NamedDatabase {
  created_at: string;
  file_size: number;
  num_tables: number;
  running_in_region: string;
  jurisdiction?: string | null;
  size_limit?: number;
  access?: Access;
  reads?: Reads;
}

interface MatchedDatabase extends NamedDatabase {
  is_being_created: boolean;
}

interface Erasure {
  database: NamedDatabase;
  is_erased: boolean;
  erased: NamedDatabase[];
  branches: NamedDatabase[];
}

type ConnectAdmin = (options: ConnectionOptions) => admin.Admin;

interface Admin {
  createDatabase: (name: string, options?: CreateOptions) => Promise<DatabaseInfo>;
  describeDatabase: (database: string) => Promise<DatabaseInfo>;
  listDatabases: (pattern: string) => Promise<MatchedDatabase[]>;
  setSizeLimit: (database: string, bytes: number | null) => Promise<DatabaseInfo>;
  setAccess: (database: string, access: Access) => Promise<DatabaseInfo>;
  setReads: (database: string, reads: Reads) => Promise<DatabaseInfo>;
  deleteDatabase: (database: string) => Promise<{ warnings: string[] }>;
  eraseDatabase: (database: string, options?: EraseOptions) => Promise<Erasure>;
}

type AnyApi = Record<string, { kind: "read" | "write"; args: object; row: object }>;

type Args<Api extends AnyApi, N extends keyof Api> = Api[N]["args"];

type ReadName<Api extends AnyApi> = { [N in keyof Api]: "read" extends Api[N]["kind"] ? N : never }[keyof Api] & string;

type Row<Api extends AnyApi, N extends keyof Api> = Readonly<Api[N]["row"]>;

type Reason<Api extends AnyApi, N extends keyof Api> = Api[N] extends { reason: infer Word extends string }
  ? Word
  : string;

interface List<Args> {
  setArgs(args: Args): void;
  close(): void;
}

interface ListSnapshot<Row> extends Snapshot<Row> {
  readonly isPrevious: boolean;
}

interface Local<Api extends AnyApi> extends Pick<LocalRows<Api>, "put" | "update" | "remove"> {}

interface LocalRows<Api extends AnyApi> {
  rows<N extends ReadName<Api>>(name: N, which: Which<Api, N>): readonly Row<Api, N>[];
  sort<N extends ReadName<Api>>(
    name: N,
    which: Which<Api, N>,
    compare: (one: Row<Api, N>, other: Row<Api, N>) => number,
  ): void;
  put<N extends ReadName<Api>>(
    name: N,
    which: Which<Api, N>,
    key: keyof Row<Api, N>,
    row: Row<Api, N>,
    place?: "start" | "end",
  ): void;
  update<N extends ReadName<Api>, K extends keyof Row<Api, N>>(
    name: N,
    which: Which<Api, N>,
    key: K,
    columns: Pick<Row<Api, N>, K> & Partial<Row<Api, N>>,
  ): void;
  remove<N extends ReadName<Api>, K extends keyof Row<Api, N>>(
    name: N,
    which: Which<Api, N>,
    key: K,
    value: Row<Api, N>[K],
  ): void;
}

type Which<Api extends AnyApi, N extends keyof Api> = Args<Api, N> | ((args: Args<Api, N>) => boolean);

interface Snapshot<Row> {
  readonly rows: readonly Row[] | undefined;
  readonly error: main.TidemarkError | undefined;
  readonly status: Status | "connecting" | "closed";
  readonly reason: string | undefined;
}

interface AppOptions extends Omit<ConnectionOptions, "token"> {
  app: string;
  token: TokenSource;
  visitors?: boolean | undefined;
  WebSocket?: SocketClass | undefined;
}

interface CallOptions<Api extends AnyApi, N extends keyof Api, L = Local<Api>> {
  optimistic?: ((local: L, args: Args<Api, N>) => void) | undefined;
  ordered?: boolean | undefined;
}

type ConnectApp = <Api extends AnyApi = Untyped>(options: AppOptions) => app.App<Api>;

interface App<Api extends AnyApi = Untyped> {
  query: <N extends ReadName<Api>>(name: N, args: Args<Api, N>) => Promise<readonly Row<Api, N>[]>;
  call: <N extends keyof Api & string>(
    name: N,
    args: Args<Api, N>,
    options?: CallOptions<Api, N, LocalRows<Api>>,
  ) => Promise<readonly Row<Api, N>[]>;
  watch: <N extends ReadName<Api>>(
    name: N,
    args: Args<Api, N>,
    listener: (snapshot: Snapshot<Row<Api, N>>) => void,
  ) => () => void;
  watchList: <N extends ReadName<Api>>(
    name: N,
    args: Args<Api, N>,
    listener: (snapshot: ListSnapshot<Row<Api, N>>) => void,
  ) => List<Args<Api, N>>;
  reasonOf: <N extends keyof Api & string>(name: N, error: unknown) => Reason<Api, N> | undefined;
  snapshot: <N extends ReadName<Api>>(name: N, args: Args<Api, N>) => Snapshot<Row<Api, N>>;
  refresh: () => Promise<void>;
}

interface CookieOptions {
  name?: string;
  attributes?: string;
}

interface Bookmarks {
  readonly fetch: (request: Request) => Promise<Response>;
  readonly concurrency: number;
}

type WithBookmarkCookie = <R extends Request, Rest extends unknown[]>(
  handler: (request: R, ...rest: Rest) => Response | Promise<Response>,
  options?: CookieOptions,
) => (request: R, ...rest: Rest) => Promise<Response>;

type BookmarkCookie = (
  options?: CookieOptions,
) => (request: NodeRequest, response: NodeResponse, next: () => void) => void;

type UseQuery = <Api extends AnyApi, N extends ReadName<Api>>(
  app: app.App<Api>,
  name: N,
  args: Args<Api, N> | null,
) => Snapshot<Row<Api, N>>;

type UseList = <Api extends AnyApi, N extends ReadName<Api>>(
  app: app.App<Api>,
  name: N,
  args: Args<Api, N> | null,
) => ListSnapshot<Row<Api, N>>;

type UseCall = <Api extends AnyApi, N extends keyof Api & string>(
  app: app.App<Api>,
  name: N,
  options?: CallOptions<Api, N, LocalRows<Api>>,
) => (args: Args<Api, N>) => Promise<readonly Row<Api, N>[]>;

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

type SocketClass = new (url: string) => Socket;

interface Particulars {
  outcome: Outcome;
  kind?: string | undefined;
  reason?: string | undefined;
  request?: string | undefined;
  retry?: (() => Promise<unknown>) | undefined;
}

type Fetch = (url: string, init: RequestInit) => Promise<Response>;

type Untyped = Record<string, { kind: "read" | "write"; args: Record<string, unknown>; row: Record<string, unknown> }>;

interface Socket {
  send(text: string): void;
  close(): void;
  addEventListener(type: "open" | "message" | "error" | "close", listener: (event: object) => void): void;
}

interface CheckedWatchOptions extends WatchOptions {
  token?: string | TokenSource | undefined;
}

type WatchArgument = CheckedWatchOptions | (WatchOptions & { onlyForReading: never });

interface NodeRequest {
  headers: { cookie?: string | undefined };
  emit(...args: unknown[]): boolean;
}

interface NodeResponse {
  getHeader(name: string): unknown;
  setHeader(name: string, value: unknown): unknown;
  writeHead(...args: unknown[]): unknown;
}
