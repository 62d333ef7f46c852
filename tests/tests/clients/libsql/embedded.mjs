// An embedded replica of @libsql/client, as its users have it.
// Arguments: the folder of the package, the URL of a database, a folder for the replica's file, and steps.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { copyFileSync, existsSync, rmSync } from "node:fs";
import { createRequire } from "node:module";

const [folder, url, home, ...steps] = process.argv.slice(2);
const { createClient } = createRequire(`${folder}/package.json`)("@libsql/client");

const remote = createClient({ url });
const open = (name) => createClient({ url: `file:${home}/${name}.db`, syncUrl: url });
const replica = open("replica");

const PAGE_ROWS = 200;
const digest = (bytes) => createHash("sha1").update(Buffer.from(bytes)).digest("hex");

// All that a database has.
async function content(client) {
  const tables = await client.execute("SELECT name, sql FROM sqlite_schema ORDER BY name");
  const rows = [];
  for (const { name, sql } of tables.rows) {
    if (!sql?.startsWith("CREATE TABLE")) continue;
    for (let from = 0; ; from += PAGE_ROWS) {
      const found = await client.execute(`SELECT * FROM "${name}" ORDER BY 1 LIMIT ${PAGE_ROWS} OFFSET ${from}`);
      rows.push(found.rows.map((row) => Array.from(row, (value) => (value instanceof ArrayBuffer ? digest(value) : value))));
      if (found.rows.length < PAGE_ROWS) break;
    }
  }
  return { tables: tables.rows.map(({ name, sql }) => [name, sql]), rows };
}

// Whether a replica's file is whole and has what the primary has. A copy of it, since another connection would move the WAL.
async function same(step, name = "replica") {
  const file = `${home}/${name}.db`;
  const copy = `${home}/copy.db`;
  for (const end of ["", "-wal"]) {
    rmSync(copy + end, { force: true });
    if (existsSync(file + end)) copyFileSync(file + end, copy + end);
  }
  const local = createClient({ url: `file:${copy}` });
  const check = await local.execute("PRAGMA integrity_check");
  assert.equal(check.rows[0].integrity_check, "ok", step);
  assert.deepEqual(await content(local), await content(remote), step);
  local.close();
}

const count = async (client) => (await client.execute("SELECT count(*) AS n FROM t")).rows[0].n;

const does = {
  async nothing() {
    await replica.sync();
  },
  // Through the replica, which has it at once.
  async write() {
    await replica.sync();
    const before = await count(replica);
    const insert = "INSERT INTO t (name, photo) VALUES (?, zeroblob(3))";
    await replica.execute({ sql: insert, args: ["one"] });
    assert.equal(await count(replica), before + 1);
    await replica.batch([{ sql: insert, args: ["two"] }, { sql: insert, args: ["three"] }], "write");
    const transaction = await replica.transaction("write");
    await transaction.execute({ sql: insert, args: ["four"] });
    await transaction.commit();
    await replica.sync();
    assert.equal(await count(replica), before + 4);
  },
  // By others.
  async change() {
    await remote.executeMultiple(`
      CREATE TABLE IF NOT EXISTS more (a);
      INSERT INTO more VALUES (1);
      UPDATE t SET name = name || '!' WHERE id % 3 = 0;
    `);
    for (let at = 0; at < 20; at++) {
      await remote.execute("UPDATE more SET a = a + 1");
      await replica.sync();
    }
  },
  // Another copy, which is behind: each of its frames counts, though the other one had them one by one.
  async late() {
    const late = open("late");
    await late.sync();
    await same("late", "late");
    late.close();
  },
  // Longer than anything that a node keeps for a client.
  async idle() {
    const socket = createClient({ url: url.replace("http", "ws") });
    const before = await count(socket);
    await new Promise((done) => setTimeout(done, 610_000));
    for (const client of [socket, remote, replica]) await client.execute("INSERT INTO t (name) VALUES ('awake')");
    await replica.sync();
    assert.equal(await count(replica), before + 3);
    socket.close();
  },
  // Definitions that would make every table unreadable here. The client's own list says which functions those are.
  async unloadable() {
    const local = createClient({ url: ":memory:" });
    const names = async (client, condition) => {
      const { rows } = await client.execute(`SELECT name, narg FROM pragma_function_list WHERE type = 's' AND ${condition}`);
      return new Set(rows.map(({ name, narg }) => `${name}(${Array(Math.max(narg, 0)).fill("id")})`));
    };
    const volatile = await names(local, "NOT builtin AND NOT flags & 2048");
    const calls = volatile.intersection(await names(remote, "flags & 2048"));
    assert.ok(calls.has("reverse(id)") && calls.has("sqrt(id)"));
    await replica.sync();
    const before = await count(replica);
    for (const call of calls) {
      await remote.execute(`CREATE INDEX bad ON t (id + ${call})`);
      await assert.rejects(replica.sync(), new RegExp(`the index bad calls ${call.split("(")[0]}\\(`));
      assert.equal(await count(replica), before);
      await remote.execute("DROP INDEX bad");
    }
    await remote.execute("ALTER TABLE t ADD root AS (sqrt(id))");
    await assert.rejects(async () => open("first").sync(), /the table t calls sqrt\(\) in its generated column root/);
    await remote.execute("ALTER TABLE t DROP root");
    await open("first").sync();
    await same("first", "first");
    await replica.sync();
  },
  async shrink() {
    await remote.execute("DELETE FROM t WHERE id > 10");
    await replica.sync();
  },
  // To the state before a deletion.
  async restore() {
    const { origin } = new URL(url);
    const travel = `${origin}/client/v4/accounts/any/d1/database/shop/time_travel`;
    const { result } = await (await fetch(`${travel}/bookmark`)).json();
    const before = await count(remote);
    await remote.execute("DELETE FROM t");
    await replica.sync();
    assert.equal(await count(replica), 0);
    const restored = await fetch(`${travel}/restore?bookmark=${result.bookmark}`, { method: "POST" });
    assert.equal(restored.status, 200, await restored.text());
    await replica.sync();
    assert.equal(await count(replica), before);
  },
};

for (const step of steps) {
  await does[step]();
  await same(step);
}
replica.close();
remote.close();
console.log(`made ${steps.length} steps`);
