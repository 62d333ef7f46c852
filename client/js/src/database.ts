/** D1's `D1Database` and `D1DatabaseSession`. */

import { Bookmark, type Constraint } from "./bookmark.js";
import type { ChangeEvent } from "./change.js";
import type { ChangesOptions } from "./changes.js";
import { type ConnectionOptions, connection } from "./connection.js";
import { refused } from "./error.js";
import { LiveSocket } from "./live.js";
import { type ExecResult, objects, type Result } from "./result.js";
import { Statement } from "./statement.js";
import { forgotten, Target } from "./target.js";
import type { Form } from "./values.js";
import { dialer, type SocketClass } from "./websocket.js";

/** Which database, and where. */
export interface Options extends ConnectionOptions {
  /** Name or id of the database. */
  database: string;
  /**
   * `d1`, the default: numbers and blobs as D1's binding has them, for which drivers are made. `exact`: integers with all
   * 64 bits, as `bigint` where a number cannot hold them, and blobs as `Uint8Array`.
   */
  values?: Form | undefined;
  /** The class that opens the socket of live queries, such as that of the package `ws`. By default the runtime's. */
  WebSocket?: SocketClass | undefined;
}

/** A database. Nothing is sent before the first statement runs. */
export function connect(options: Options): Database {
  const { database, token, values: form = "d1" } = options;
  if (typeof database !== "string" || database === "") throw refused("D1_ERROR", "database: neither a name nor an id");
  if (form !== "d1" && form !== "exact") throw refused("D1_ERROR", `values: '${form}' is neither 'd1' nor 'exact'`);
  const { nodes, fetch: send, transport, headers, deadline } = connection(options);
  headers["tidemark-values"] = "exact";
  let socket: LiveSocket | undefined;
  const live = () => {
    socket ??= new LiveSocket({ nodes, dial: dialer(send, options.WebSocket), database, token, form, deadline });
    return socket;
  };
  return new Database(new Target({ nodes, fetch: send, transport, live, database, headers, deadline, form }));
}

/** What a database and a session have in common. */
abstract class Runner {
  /** @internal */
  protected readonly target: Target;

  /** @internal */
  constructor(target: Target) {
    this.target = target;
  }

  /** A statement, to be given values and run. */
  prepare(sql: string): Statement {
    return new Statement(this.target, sql);
  }

  /** Runs the statements as one transaction: all or none. */
  async batch<T = Record<string, unknown>>(statements: Statement[]): Promise<Result<T>[]> {
    const texts = statements.map((statement, at) => {
      if (statement instanceof Statement) return statement.json(this.target.form);
      throw refused("D1_ERROR", `element ${at} of the batch is not a statement that this package has prepared`);
    });
    return this.target.send("query", `[${texts.join()}]`, (elements, request) => {
      if (elements.length !== texts.length) throw forgotten(request);
      return elements.map((element) => objects<T>(element));
    });
  }
}

/** A database. Whatever is asked outside of a session the primary answers. */
export class Database extends Runner {
  /** Runs SQL text, one statement a line, as one transaction. */
  exec(sql: string): Promise<ExecResult> {
    const lines = sql.trim().split("\n");
    const body = JSON.stringify(lines.map((line) => ({ sql: line })));
    const read = (elements: { meta: { duration: number } }[]) => ({
      count: elements.length,
      duration: elements.reduce((sum, { meta }) => sum + meta.duration, 0),
    });
    return this.target.send("execute", body, read, (at) =>
      at === undefined ? "D1_EXEC_ERROR" : `D1_EXEC_ERROR: Error in line ${at + 1}: ${lines[at]}`,
    );
  }

  /** The changed rows of each transaction, in order. It continues at any node without a gap or a double. */
  changes(options: ChangesOptions = {}): AsyncGenerator<ChangeEvent, void> {
    return this.target.changes(options);
  }

  /**
   * A chain of requests of which each sees at least what those before it saw, at whatever node it arrives. It starts from
   * what the nearest node has, from everything that is committed, or from the bookmark of another session.
   */
  withSession(start: Constraint | (string & {}) = "first-unconstrained"): Session {
    const bookmark = new Bookmark(start);
    return new Session(this.target.within(bookmark), bookmark);
  }

  /**
   * D1 has this for databases of its first version, of which there are none here.
   *
   * @deprecated Export the database instead.
   */
  async dump(): Promise<ArrayBuffer> {
    throw refused("D1_DUMP_ERROR", "no node gives a database away like this: export it instead");
  }
}

/** A chain of requests that never goes back in time. They may run at the same time. */
export class Session extends Runner {
  readonly #bookmark: Bookmark;

  /** @internal */
  constructor(target: Target, bookmark: Bookmark) {
    super(target);
    this.#bookmark = bookmark;
  }

  /** The newest state this session has seen, for whoever shall read on from it. `null` before the first answer. */
  getBookmark(): string | null {
    return this.#bookmark.newest;
  }
}
