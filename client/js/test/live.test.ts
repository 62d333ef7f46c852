/** At stake: streams and live queries work at a real replica, in every runtime. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Change, connect, type TidemarkError } from "tidemark-client";
import { WebSocket } from "ws";
import { newDatabase, REPLICA } from "./cluster.js";

const options = { url: REPLICA, database: await newDatabase("live"), values: "exact", deadline: 60_000 } as const;
const LARGE = 2n ** 63n - 1n;

test("a stream has a snapshot and then each change, with exact values", async () => {
  const db = connect(options);
  const session = db.withSession();
  await session.prepare(`CREATE TABLE "a,b" (id INTEGER PRIMARY KEY, base64, bytes)`).run();
  await session.prepare(`INSERT INTO "a,b" VALUES (?, 'text', x'01ff')`).bind(LARGE).run();
  const since = session.getBookmark() ?? "";
  const seen: Change[] = [];
  for await (const { changes, snapshot, last } of db.changes({ since: "snapshot", until: since, tables: ["a,b"] })) {
    seen.push(...changes);
    if (snapshot && last) await session.prepare(`UPDATE "a,b" SET bytes = 9e999`).run();
  }
  for await (const { changes } of db.changes({ since })) if (seen.push(...changes) > 2) break;
  const [place, row] = [
    { table: "a,b", key: { id: LARGE } },
    { id: LARGE, base64: "text", bytes: Uint8Array.of(1, 255) },
  ];
  assert.equal(seen[0]?.op, "schema");
  assert.deepEqual(seen.slice(1), [
    { op: "r", ...place, after: row },
    { op: "u", ...place, before: row, after: { ...row, bytes: Infinity } },
  ]);
});

test("a signal ends a waiting stream, and a bad start throws", async () => {
  const db = connect(options);
  const stop = new AbortController();
  const stream = db.changes({ tables: ["quiet"], signal: stop.signal });
  assert.deepEqual((await stream.next()).value?.changes, []);
  setTimeout(() => stop.abort(new Error("enough")));
  await assert.rejects(stream.next(), /enough/);
  await assert.rejects(db.changes({ since: "whenever" }).next(), /since takes/);
});

for (const [table, socket] of Object.entries({ native: undefined, ws: WebSocket })) {
  test(`a session's watch has each of its writes (${table} socket)`, async () => {
    const db = connect({ ...options, WebSocket: socket });
    const create = `CREATE TABLE ${table} AS SELECT value AS n, zeroblob(99) AS b FROM json_each('[1,3,5,7]')`;
    await db.exec(create);
    const session = db.withSession("first-primary");
    const query = session.prepare(`SELECT * FROM ${table} WHERE n <= ? ORDER BY n`).bind(LARGE);
    const answers: unknown[] = [];
    const watch = query.watch(({ results }) => answers.push(results), { onError: ({ kind }) => answers.push(kind) });
    const write = async (sql: string) => {
      await session.prepare(sql).run();
      await watch.reach();
      assert.deepEqual(answers.at(-1), (await query.all()).results);
    };
    try {
      await watch.reach();
      await write(`INSERT INTO ${table} (n) VALUES (2), (${LARGE})`);
      await write(`INSERT INTO ${table} (n) VALUES (NULL)`);
      await write(`UPDATE ${table} SET n = 6 WHERE n = 1`);
      await assert.rejects(write(`DROP TABLE ${table}`), /no such table/);
      await write(create);
      assert.deepEqual([answers.length, answers[3]], [5, "sql"]);
    } finally {
      watch.close();
    }
  });
}

test("a volatile query needs an interval, and a missing database is an error", async () => {
  const outcome = (database: string, every?: string) =>
    new Promise<string>((resolve) => {
      const end = (text: string) => {
        watch.close();
        resolve(text);
      };
      const onError = ({ kind, message }: TidemarkError) => end(`${kind} ${message}`);
      const query = connect({ ...options, database }).prepare("SELECT random() AS luck");
      const watch = query.watch(({ columns }) => end(columns.join()), { every, onError });
    });
  assert.match(await outcome(options.database), /every/);
  assert.equal(await outcome(options.database, "1s"), "luck");
  assert.match(await outcome("missing"), /^no_database/);
});
