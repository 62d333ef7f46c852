/** At stake: programs written for D1's database object get the same from this one, at any node. */

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { before, test } from "node:test";
import type { D1Database } from "@cloudflare/workers-types";
import { connect, TidemarkError } from "tidemark-client";
import { newDatabase, PRIMARY, REPLICA } from "./cluster.js";

const database = await newDatabase("surface");
// The types are D1's own: this line is what `tsc` checks.
const db: D1Database = connect({ url: REPLICA, database });

before(async () => {
  await db.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, word TEXT UNIQUE, bytes BLOB, number)");
});

test("a statement gives its rows in each of D1's forms", async () => {
  const insert = db.prepare("INSERT INTO t (id, word, number) VALUES (?, ?, ?)");
  const inserted = await insert.bind(1, "one", true).run();
  assert.equal(inserted.success, true);
  assert.deepEqual(inserted.results, []);
  assert.equal(inserted.meta.changes, 1);
  assert.equal(inserted.meta.last_row_id, 1);
  assert.equal(inserted.meta.served_by_primary, true);
  assert.equal(inserted.meta.total_attempts, 1);
  await insert.bind(2, "two", null).run();

  const select = db.prepare("SELECT id, word, word AS id FROM t WHERE id <= 2 ORDER BY t.id");
  assert.deepEqual((await select.all()).results, [
    { id: "one", word: "one" },
    { id: "two", word: "two" },
  ]);
  assert.deepEqual(await select.raw(), [
    [1, "one", "one"],
    [2, "two", "two"],
  ]);
  assert.deepEqual((await select.raw({ columnNames: true }))[0], ["id", "word", "id"]);
  assert.deepEqual(await select.first(), { id: "one", word: "one" });
  assert.equal(await select.first<string>("word"), "one");
  assert.equal(await db.prepare("SELECT 1 WHERE 0").first(), null);
  assert.equal(await db.prepare("SELECT 1 WHERE 0").first("nothing"), null);
  await assert.rejects(select.first("nothing"), { message: "D1_COLUMN_NOTFOUND: Column not found (nothing)" });
  const kept = await db.prepare('SELECT 1 AS "__proto__"').first();
  assert.deepEqual(Object.entries(kept ?? {}), [["__proto__", 1]]);
});

test("values travel as with D1's binding", async () => {
  const echo = async (value: unknown) => db.prepare("SELECT ? AS v, typeof(?1) AS t").bind(value).first();
  assert.deepEqual(await echo(7), { v: 7, t: "real" });
  assert.deepEqual(await echo(false), { v: 0, t: "real" });
  assert.deepEqual(await echo('"\\\u0000ü'), { v: '"\\\u0000ü', t: "text" });
  assert.deepEqual(await echo(null), { v: null, t: "null" });
  for (const bytes of [[1, 255], Uint8Array.of(1, 255), Uint8Array.of(1, 255).buffer, Buffer.of(1, 255)]) {
    assert.deepEqual(await echo(bytes), { v: [1, 255], t: "blob" });
  }
  assert.deepEqual(await echo(new Uint8Array()), { v: [], t: "blob" });
  assert.deepEqual(await db.prepare("SELECT 9e999, -0.0, 1e18").raw(), [[null, 0, 1e18]]);
  for (const [value, type] of [
    [undefined, "undefined"],
    [2n ** 63n, "bigint"],
    [{}, "object"],
    [["a"], "object"],
  ]) {
    const message = `D1_TYPE_ERROR: Type '${type}' not supported for value '${value}'`;
    assert.throws(() => db.prepare("SELECT ?").bind(value), { message });
  }
});

test("no integer loses a digit, in either form", async () => {
  await db.exec("CREATE TABLE ids (id INTEGER PRIMARY KEY, micros TEXT)");
  for (const values of ["d1", "exact"] as const) {
    const own = connect({ url: REPLICA, database, values }).withSession("first-primary");
    const [id, micros] = [2n ** 53n + 1n, 1736418289123456];
    const { meta } = await own.prepare("REPLACE INTO ids VALUES (?, ?)").bind(id, micros).run();
    assert.equal(meta.last_row_id, id);
    const select = own.prepare("SELECT * FROM ids WHERE id = ?");
    const rows = [{ id, micros: String(micros) }];
    assert.deepEqual((await select.bind(id).all()).results, rows);
    const watched = await new Promise((resolve) => {
      const watch = select.bind(id).watch(({ results }) => {
        watch.close();
        resolve(results);
      });
    });
    assert.deepEqual(watched, rows);
    assert.throws(() => select.bind(Number(id)), /D1_TYPE_ERROR: .* 9007199254740992, .* use a bigint/);
    assert.equal(await own.prepare("SELECT ? AS v").bind(1e21).first("v"), 1e21);
  }
});

test("exact values keep 64 bits, infinities and bytes", async () => {
  const exact = connect({ url: REPLICA, database, values: "exact" });
  const echo = (value: unknown) => exact.prepare("SELECT ? AS v, typeof(?1) AS t").bind(value).first();
  for (const value of [-(2n ** 63n), 2n ** 63n - 1n, 2n ** 53n]) {
    assert.deepEqual(await echo(value), { v: value, t: "integer" });
  }
  assert.deepEqual(await echo(Number.MAX_SAFE_INTEGER), { v: Number.MAX_SAFE_INTEGER, t: "integer" });
  assert.deepEqual(await echo(7n), { v: 7, t: "integer" });
  assert.deepEqual(await echo(0.1234567890123456), { v: 0.1234567890123456, t: "real" });
  assert.deepEqual(await echo(Number.NEGATIVE_INFINITY), { v: Number.NEGATIVE_INFINITY, t: "real" });
  const bytes = Uint8Array.from({ length: 100_000 }, (_, at) => at % 256);
  assert.deepEqual(await echo(bytes), { v: bytes, t: "blob" });
  // Digits in a text are none of a number's, whatever quotes and backslashes are about.
  const text = `\\" 12345678901234567890 ","\\\\`;
  assert.deepEqual(await echo(text), { v: text, t: "text" });
  assert.throws(() => exact.prepare("SELECT ?").bind(2n ** 63n), TidemarkError);
});

test("a batch is one transaction, and its failure names SQLite's reason", async () => {
  const insert = db.prepare("INSERT INTO t (id, word) VALUES (?, ?) RETURNING id");
  const done = await db.batch<{ id: number }>([insert.bind(10, "ten"), insert.bind(11, "eleven")]);
  assert.deepEqual(
    done.map(({ results }) => results),
    [[{ id: 10 }], [{ id: 11 }]],
  );
  const reason = "UNIQUE constraint failed: t.word: SQLITE_CONSTRAINT (extended: SQLITE_CONSTRAINT_UNIQUE)";
  await assert.rejects(db.batch([insert.bind(12, "twelve"), insert.bind(13, "ten")]), (error) => {
    assert.ok(error instanceof TidemarkError);
    assert.equal(error.message, `D1_ERROR: ${reason}`);
    assert.equal((error.cause as Error).message, reason);
    assert.deepEqual([error.outcome, error.kind], ["failed", "sql"]);
    return true;
  });
  assert.equal(await db.prepare("SELECT count(*) AS n FROM t WHERE id > 11").first("n"), 0);
});

test("exec counts its lines and names the one that failed", async () => {
  const made = await db.exec("CREATE TABLE lines (a UNIQUE)\n-- a comment\nINSERT INTO lines VALUES (1)\n");
  assert.equal(made.count, 2);
  assert.equal(typeof made.duration, "number");
  await assert.rejects(db.exec("INSERT INTO lines VALUES (2)\n\nINSERT INTO lines VALUES (1)"), {
    message: /^D1_EXEC_ERROR: Error in line 3: INSERT INTO lines VALUES \(1\): UNIQUE constraint failed: lines\.a/,
  });
  assert.equal(await db.prepare("SELECT count(*) AS n FROM lines").first("n"), 1);
});

test("a session reads its own writes at a replica, and so does who goes on from its bookmark", async () => {
  await db.exec("CREATE TABLE visits (page TEXT)");
  // On a busy machine the stream may be late, and a read forwarded.
  const waiting = (url: string, init: RequestInit) => {
    const headers = new Headers(init.headers);
    headers.set("tidemark-on-miss", "error");
    return fetch(url, { ...init, headers });
  };
  const session = connect({ url: REPLICA, database, fetch: waiting }).withSession();
  assert.equal(session.getBookmark(), null);
  let last = "";
  for (let visits = 1; visits <= 5; visits += 1) {
    await session.prepare("INSERT INTO visits VALUES ('/')").run();
    const { results, meta } = await session.prepare("SELECT count(*) AS n FROM visits").all();
    assert.deepEqual(results, [{ n: visits }]);
    assert.equal(meta.served_by_primary, false);
    const bookmark = session.getBookmark() ?? "";
    assert.ok(bookmark > last, `${bookmark} after ${last}`);
    last = bookmark;
  }
  const next = connect({ url: PRIMARY, database }).withSession(last);
  assert.equal(next.getBookmark(), last);
  assert.equal(await next.prepare("SELECT count(*) AS n FROM visits").first("n"), 5);
  const fresh = db.withSession("first-primary");
  assert.equal(await fresh.prepare("SELECT count(*) AS n FROM visits").first("n"), 5);
  // A text that is no bookmark fails no query, and does not hide the bookmarks that come.
  const strange = db.withSession("token-of-somebody-else");
  await strange.prepare("SELECT 1").run();
  assert.ok((strange.getBookmark() ?? "") >= last);
});

test("CommonJS programs can require the package", () => {
  const required = createRequire(import.meta.url)("tidemark-client");
  assert.equal(required.connect, connect);
});

test("what cannot work is refused before anything is sent", async () => {
  for (const [options, message] of [
    [{ url: "ftp://here", database }, /'ftp:\/\/here' is not a node's base URL/],
    [{ url: "here", database }, /'here' is not a URL/],
    [{ url: [], database }, /no node is named/],
    [{ url: PRIMARY, database: "" }, /neither a name nor an id/],
    [{ url: PRIMARY, database, deadline: 120_001 }, /120001 ms is not above 0 and up to 120000/],
  ] as const) {
    assert.throws(() => connect(options), { message });
  }
  assert.throws(() => db.withSession("a\nb"), { message: /^D1_SESSION_ERROR/ });
  const exact = connect({ url: PRIMARY, database, values: "exact" });
  await assert.rejects(exact.batch([connect({ url: PRIMARY, database }).prepare("SELECT 1")]), TidemarkError);
  await assert.rejects(connect({ url: PRIMARY, database: "no-such" }).prepare("SELECT 1").all(), {
    outcome: "failed",
    kind: "no_database",
  });
});
