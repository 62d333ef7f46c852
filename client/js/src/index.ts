/**
 * D1's database object for any JavaScript program, over HTTP, before a Tidemark cluster.
 *
 * ```ts
 * import { connect } from "tidemark-client";
 *
 * const db = connect({ url: "http://127.0.0.1:8787", database: "shop", token: "secret" });
 * const { results } = await db.prepare("SELECT * FROM customers WHERE city = ?").bind("Oslo").all();
 * ```
 *
 * @module
 */

export type { Change, ChangeEvent } from "./change.js";
export type { ChangesOptions } from "./changes.js";
export { connect, Database, type Options, Session } from "./database.js";
export { type Outcome, TidemarkError } from "./error.js";
export type { ExecResult, Meta, Result } from "./result.js";
export { Statement } from "./statement.js";
export type { Status } from "./status.js";
export type { TokenSource } from "./token.js";
export type { LiveResult, Watch, WatchOptions } from "./watch.js";
