/**
 * Creates, lists, suspends and erases databases, for a program that has one for each customer.
 *
 * ```ts
 * import { connectAdmin } from "tidemark-client/admin";
 *
 * const admin = connectAdmin({ url: "http://127.0.0.1:8787", token: "secret" });
 * const { uuid } = await admin.createDatabase("tenant-42", { template: "template" });
 * ```
 *
 * @module
 */

import { type Connection, type ConnectionOptions, connection, DEADLINE_MAX_MS } from "./connection.js";
import { refused, TidemarkError } from "./error.js";
import type { Miss } from "./failure.js";
import type { Reverted, RevertOptions, RevertPreview } from "./revert.js";
import type { Call, Reply } from "./transport.js";

export type * from "./revert.js";
export type { ConnectionOptions };

/** Nodes accept any name for the account. */
const D1_DATABASES = "/client/v4/accounts/tidemark/d1/database";
const DATABASES = "/tidemark/v1/databases";
const ERASURES = "/tidemark/v1/erasures";
const PREFIX = "D1_ERROR";

/** What a token may do with a database, unless it may administer that database. */
export type Access = "full" | "read" | "none";

/**
 * Where a read without a bookmark runs: `session` at any node, `fresh` at the leader, or `global` at replicas that
 * writes wait for. Only `session` can miss a write.
 */
export type Reads = "session" | "fresh" | "global";

export interface CreateOptions {
  /**
   * The name or UUID of the database that it begins as a copy of. It also gets that one's jurisdiction, and its size
   * limit unless you set one. The deadline then does not apply: the call waits while the leader makes progress.
   */
  template?: string | undefined;
  /** The region in which it should take writes, such as `weur`. Without a cell there, the cluster chooses another. */
  location?: string | undefined;
  /** Where its data may lie, such as `eu`. */
  jurisdiction?: string | undefined;
  /** The bytes that its file may grow to, in place of its cell's default. */
  sizeLimit?: number | undefined;
  /** What its reads without a bookmark see, in place of its template's setting or its cell's default. */
  reads?: Reads | undefined;
}

export interface EraseOptions {
  /** What becomes of its branches. Without this, a database that has branches is not erased. */
  branches?: "erase" | "keep" | undefined;
}

export interface NamedDatabase {
  uuid: string;
  name: string;
}

/** A database as the cluster describes it. */
export interface DatabaseInfo extends NamedDatabase {
  /** When it was created, in ISO 8601. */
  created_at: string;
  /** The bytes of its file. */
  file_size: number;
  num_tables: number;
  /** The region in which it takes writes. */
  running_in_region: string;
  /** Where its data may lie, if that is restricted. */
  jurisdiction?: string | null;
  /** The bytes that it may use, if it has a limit of its own. */
  size_limit?: number;
  /** What tokens may do with it, if it is suspended. */
  access?: Access;
  /** What its reads without a bookmark see, unless that is `session`. */
  reads?: Reads;
}

/** A database whose name matches a pattern. */
export interface MatchedDatabase extends NamedDatabase {
  /** If this is set, the database may not answer yet, and it may never come to exist. */
  is_being_created: boolean;
}

/** What the cluster has on record about the erasure of a database. */
export interface Erasure {
  database: NamedDatabase;
  /** Whether every cell has recorded it as erased. Nodes and backups may still be removing it. */
  is_erased: boolean;
  /** All that is erased: the database, its former UUIDs, and its branches. */
  erased: NamedDatabase[];
  /** The databases that still exist and began with its content. */
  branches: NamedDatabase[];
}

/** The settings that one request changes. */
interface Settings {
  size_limit?: number | null;
  access?: Access;
  reads?: Reads;
}

/** A successful answer of the REST API. */
interface Envelope<T> {
  result: T;
  messages?: { message: string }[];
}

/** One request to the REST API. */
interface Operation extends Pick<Call, "method" | "path">, Partial<Pick<Call, "deadline" | "isOpenEnded">> {
  body?: object;
  /** It changes nothing, although it is no GET. */
  onlyReads?: boolean;
}

/** Returns the object that manages a cluster's databases. Nothing is sent before its first call. */
export function connectAdmin(options: ConnectionOptions): Admin {
  return new Admin(connection(options));
}

/** Manages the databases of a cluster. A parameter `database` is a name or a UUID. */
export class Admin {
  readonly #connection: Connection;

  /** @internal */
  constructor(connection: Connection) {
    this.#connection = connection;
  }

  /** Creates a database. */
  async createDatabase(name: string, options: CreateOptions = {}): Promise<DatabaseInfo> {
    const { template, location, jurisdiction, sizeLimit, reads } = options;
    if (sizeLimit !== undefined) checkSize(sizeLimit);
    const body = { name, template, primary_location_hint: location, jurisdiction, size_limit: sizeLimit, reads };
    const route =
      template === undefined
        ? { path: D1_DATABASES }
        : { path: DATABASES, deadline: DEADLINE_MAX_MS, isOpenEnded: true };
    return this.#send({ method: "POST", body, ...route }, ({ result }: Envelope<DatabaseInfo>) => result);
  }

  async describeDatabase(database: string): Promise<DatabaseInfo> {
    const path = pathOf(D1_DATABASES, database);
    return this.#send({ method: "GET", path }, ({ result }: Envelope<DatabaseInfo>) => result);
  }

  /**
   * Lists the databases whose names match a pattern, in which `*` stands for any text. The list has every such database
   * that exists throughout the call, in the order of their names. The token must be allowed to read all names that can
   * match.
   */
  async listDatabases(pattern: string): Promise<MatchedDatabase[]> {
    const listAfter = (earlier: MatchedDatabase[]): Promise<MatchedDatabase[]> => {
      const after = earlier.at(-1)?.name ?? "";
      const path = `${DATABASES}?${new URLSearchParams({ pattern, after })}`;
      const operation: Operation = { method: "GET", path };
      return this.#send(operation, ({ result: page }: Envelope<MatchedDatabase[]>) => {
        const last = page.at(-1);
        if (last === undefined) return earlier;
        if (last.name <= after) throw refused(PREFIX, `the list does not advance beyond '${after}'`);
        return listAfter(earlier.concat(page));
      });
    };
    return listAfter([]);
  }

  /** Sets the bytes that a database's file may grow to. With `null`, the default of its cell holds again. */
  async setSizeLimit(database: string, bytes: number | null): Promise<DatabaseInfo> {
    if (bytes !== null) checkSize(bytes);
    return this.#edit(database, { size_limit: bytes });
  }

  /** Suspends a database, or ends that. It limits all tokens but those that may administer the database. */
  async setAccess(database: string, access: Access): Promise<DatabaseInfo> {
    if (!["full", "read", "none"].includes(access)) {
      throw refused(PREFIX, `access: '${access}' is not 'full', 'read' or 'none'`);
    }
    return this.#edit(database, { access });
  }

  /** Sets what a read without a bookmark sees. Other nodes than the leader may learn of it after this returns. */
  async setReads(database: string, reads: Reads): Promise<DatabaseInfo> {
    if (!["session", "fresh", "global"].includes(reads)) {
      throw refused(PREFIX, `reads: '${reads}' is not 'session', 'fresh' or 'global'`);
    }
    return this.#edit(database, { reads });
  }

  /** Deletes a database. There is a warning if it may be impossible to undelete, as when the history is off. */
  async deleteDatabase(database: string): Promise<{ warnings: string[] }> {
    return this.#send({ method: "DELETE", path: pathOf(D1_DATABASES, database) }, ({ messages = [] }) => ({
      warnings: messages.map(({ message }) => message),
    }));
  }

  /**
   * Deletes a database for good, with its history and its backups. The token must administer all databases.
   *
   * It returns when every cell has recorded the erasure, which may take two minutes. After a failure, call the error's
   * `retry` or give the UUID, because the name may have passed to another database.
   */
  async eraseDatabase(database: string, { branches }: EraseOptions = {}): Promise<Erasure> {
    return this.#send({ method: "GET", path: pathOf(ERASURES, database) }, (found: Envelope<Erasure>) => {
      const path = pathOf(ERASURES, found.result.database.uuid);
      const operation: Operation = { method: "POST", path, body: { branches }, deadline: DEADLINE_MAX_MS };
      return this.#send(operation, ({ result }: Envelope<Erasure>) => result);
    });
  }

  /** Reports what `revert` would do, and its conflicts. It changes nothing, but other writes wait while it is tried. */
  async previewRevert(database: string, transaction: string, options: RevertOptions = {}): Promise<RevertPreview> {
    const operation = { ...reverting(database, "revert_preview", { transaction, ...options }), onlyReads: true };
    return this.#send(operation, ({ result }: Envelope<RevertPreview>) => result);
  }

  /**
   * Undoes what a transaction did to rows, and keeps the later ones. `transaction` is the bookmark that its write returned, or
   * the short form of that. It fails if it would change nothing.
   */
  async revert(database: string, transaction: string, options: RevertOptions = {}): Promise<Reverted> {
    const operation = reverting(database, "revert", { transaction, ...options });
    return this.#send(operation, ({ result }: Envelope<Reverted>) => result);
  }

  #edit(database: string, body: Settings): Promise<DatabaseInfo> {
    const path = pathOf(D1_DATABASES, database);
    return this.#send({ method: "PATCH", path, body }, ({ result }: Envelope<DatabaseInfo>) => result);
  }

  /** Sends a request. Whatever follows its answer belongs into `next`, so that an error's `retry` does that too. */
  async #send<Result, T>(operation: Operation, next: (answer: Envelope<Result>) => T | Promise<T>): Promise<T> {
    const { transport, headers, deadline } = this.#connection;
    const call: Call = {
      headers,
      deadline,
      session: undefined,
      prefix: () => PREFIX,
      ...operation,
      body: operation.body === undefined ? null : JSON.stringify(operation.body),
      interpret: (miss) => interpret(operation, miss),
    };
    return transport.call(call, (reply) => next(envelope(operation, reply)));
  }
}

function reverting(database: string, route: string, body: object): Operation {
  const path = `${pathOf(D1_DATABASES, database)}/time_travel/${route}`;
  return { method: "POST", path, body, deadline: DEADLINE_MAX_MS, isOpenEnded: true };
}

function interpret({ method, onlyReads }: Operation, miss: Miss): Miss {
  // A question that stays unanswered has still changed nothing.
  if ((method === "GET" || onlyReads) && miss.kind === "unknown") return { ...miss, kind: "unavailable" };
  return miss;
}

function envelope<Result>({ method }: Operation, { text, request }: Reply): Envelope<Result> {
  try {
    const answer = JSON.parse(text);
    if (answer.success === true && "result" in answer) return answer;
  } catch {
    // The error below quotes the text.
  }
  const reason = `request ${request} was answered, but not by a node: ${text.slice(0, 200)}`;
  throw new TidemarkError(PREFIX, reason, { outcome: method === "GET" ? "failed" : "unknown", request });
}

/** Escaping would not do, because a URL resolves `..` even then. */
function pathOf(base: string, database: string): string {
  if (typeof database === "string" && /^[\w-]+$/.test(database)) return `${base}/${database}`;
  throw refused(PREFIX, `'${database}' is neither a name nor a UUID: want ASCII letters, digits, '-' and '_'`);
}

/** JSON would turn `NaN` into `null`, which removes the limit. */
function checkSize(bytes: number): void {
  if (!Number.isSafeInteger(bytes)) throw refused(PREFIX, `size limit: ${bytes} is not a whole number of bytes`);
}
