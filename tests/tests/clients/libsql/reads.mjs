// Better Auth signs users up at one node, and looks for their sessions at another. Prints the misses of each database.
//
//     node reads.mjs PRIMARY_URL REPLICA_URL ROUNDS DATABASE...
//
// A database is named after its setting `reads`. The one named `cookie` has `session`, and gets the middleware.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "@libsql/client";
import { betterAuth } from "better-auth";
import { drizzleAdapter } from "better-auth/adapters/drizzle";
import { getAuthTables } from "better-auth/db";
import { drizzle } from "drizzle-orm/libsql";
import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
import { bookmarks, withBookmarkCookie } from "tidemark-client/libsql";

const CONCURRENT_USERS = 8;
// Nothing listens here: the script calls the handlers directly.
const BASE_URL = "https://app.example";
const [primary, replica, rounds, ...databases] = process.argv.slice(2);

const [schema, tables] = [{}, []];
for (const [table, { fields }] of Object.entries(getAuthTables({}))) {
  const [columns, definitions] = [{ id: text().primaryKey() }, ["id PRIMARY KEY"]];
  for (const [name, { type, unique }] of Object.entries(fields)) {
    columns[name] = type === "string" ? text() : integer({ mode: type === "date" ? "timestamp_ms" : type });
    definitions.push(`"${name}"${unique ? " UNIQUE" : ""}`);
  }
  schema[table] = sqliteTable(table, columns);
  tables.push(`CREATE TABLE ${table} (${definitions})`);
}

/** Returns a function that sends a request to an application whose database client uses this node. */
function application(node, database) {
  const hasMiddleware = database === "cookie";
  const client = createClient({ url: `${node}/db/${database}/`, ...(hasMiddleware && bookmarks) });
  const { handler } = betterAuth({
    baseURL: BASE_URL,
    secret: "kq8Zr2vXw5Tn7Lp0Yb3Hc6Md9Fg1Js4A",
    telemetry: { enabled: false },
    rateLimit: { enabled: false },
    database: drizzleAdapter(drizzle(client, { schema }), { provider: "sqlite", schema }),
    // A real hash would take most of the test's time.
    emailAndPassword: { enabled: true, password: { hash: async (password) => password } },
  });
  const handle = hasMiddleware ? withBookmarkCookie(handler) : handler;
  return async (path, options) => {
    const response = await handle(new Request(`${BASE_URL}/api/auth/${path}`, options));
    if (!response.ok) assert.fail(`${database}, ${path}: ${response.status} ${await response.text()}`);
    return response;
  };
}

async function replicaReadsLocally(database) {
  const body = JSON.stringify({ stmt: { sql: "SELECT 1 FROM user" } });
  const response = await fetch(`${replica}/db/${database}/v1/execute`, { method: "POST", body });
  await response.text();
  return response.ok && response.headers.get("tidemark-served-by").includes("WEUR");
}

async function signUpIsMissed(near, far, email) {
  const body = JSON.stringify({ email, name: "Ada", password: "long enough" });
  const { headers } = await near("sign-up/email", { method: "POST", headers: { "content-type": "application/json" }, body });
  const cookies = headers.getSetCookie().map((cookie) => cookie.split(";")[0]);
  const found = await far("get-session", { headers: { cookie: cookies.join("; ") } });
  return (await found.json())?.user.email !== email;
}

for (const database of databases) {
  await createClient({ url: `${primary}/db/${database}/` }).batch(tables, "write");
  const [near, far] = [primary, replica].map((node) => application(node, database));
  // The replica forwards its first reads, and those cannot miss.
  while (database !== "fresh" && !(await replicaReadsLocally(database))) await sleep(50);
  let [begun, misses] = [0, 0];
  const round = async () => {
    if (await signUpIsMissed(near, far, `user${begun++}@example.com`)) misses++;
  };
  const user = async () => {
    while (begun < Number(rounds)) await round();
  };
  await Promise.all(Array.from({ length: CONCURRENT_USERS }, user));
  // On a busy machine, the write may reach the replica before the read does.
  while (database === "session" && misses === 0) await round();
  console.log(`${database}: ${misses} misses in ${begun} rounds`);
}
