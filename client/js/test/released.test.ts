/**
 * At stake: programs written for the first release of this package (0.1.0, commit c6b0eee) and the second (0.2.0, commit
 * 109fcffe) pass the type check and do what they did. They use every public item of those releases.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type Change,
  type ChangeEvent,
  type ChangesOptions,
  connect,
  Database,
  type ExecResult,
  type LiveResult,
  type Meta,
  type Options,
  type Outcome,
  type Result,
  Session,
  Statement,
  type Status,
  TidemarkError,
  type Watch,
  type WatchOptions,
} from "tidemark-client";
import { WebSocket } from "ws";
import { newDatabase, PRIMARY, REPLICA } from "./cluster.js";

interface Song {
  title: string;
  plays: number;
}

const database = await newDatabase("released");

test("a program of the first release reads and writes", async () => {
  let requests = 0;
  const options: Options = {
    url: [REPLICA, PRIMARY],
    database,
    token: "any",
    deadline: 30_000,
    values: "d1",
    fetch: (input, init) => {
      requests += 1;
      return fetch(input, init);
    },
  };
  const db: Database = connect(options);
  const made: ExecResult = await db.exec("CREATE TABLE songs (title TEXT UNIQUE, plays INTEGER)");
  assert.ok(db instanceof Database && made.count === 1 && made.duration >= 0 && requests > 0);

  const session: Session = db.withSession("first-primary");
  const insert: Statement = session.prepare("INSERT INTO songs VALUES (?, ?)");
  assert.ok(session instanceof Session && insert instanceof Statement);
  const meta: Meta = (await insert.bind("Blue", 3).run()).meta;
  assert.deepEqual([meta.changes, meta.last_row_id, meta.changed_db, meta.total_attempts], [1, 1, true, 1]);
  assert.deepEqual([meta.served_by_region, meta.served_by_primary], ["ENAM", true]);
  assert.ok(meta.size_after > 0 && meta.rows_written > 0 && meta.rows_read >= 0);
  assert.equal(meta.timings?.sql_duration_ms, meta.duration);

  const bookmark: string | null = session.getBookmark();
  assert.ok(bookmark);
  const later = db.withSession(bookmark);
  const select = later.prepare("SELECT title, plays FROM songs");
  const song: Song = { title: "Blue", plays: 3 };
  const all: Result<Song> = await select.all<Song>();
  assert.deepEqual([all.success, all.results], [true, [song]]);
  assert.deepEqual(await select.first<Song>(), song);
  assert.equal(await select.first<number>("plays"), 3);
  assert.deepEqual(await select.raw<[string, number]>(), [["Blue", 3]]);
  const [names] = await select.raw({ columnNames: true });
  assert.deepEqual(names, ["title", "plays"]);
  for (const runner of [db, later]) {
    const results: Result<Song>[] = await runner.batch<Song>([runner.prepare("SELECT * FROM songs")]);
    assert.deepEqual(results[0]?.results, [song]);
  }
  for (const fresh of [db.withSession(), db.withSession("first-unconstrained")]) {
    assert.equal(fresh.getBookmark(), null);
  }

  const exact = connect({ url: PRIMARY, database, values: "exact" });
  assert.equal(await exact.prepare("SELECT 9007199254740993 AS n").first("n"), 9007199254740993n);
});

test("a program of the first release understands failures", async () => {
  const db = connect({ url: PRIMARY, database });
  const sent = db.prepare("SELECT * FROM nowhere").all();
  const error = await sent.catch((error: unknown) => error);
  assert.ok(error instanceof TidemarkError);
  // This fails the type check if an outcome is added or removed.
  const mayHaveHappened: Record<Outcome, boolean> = { failed: false, unknown: true, committed: true };
  assert.equal(mayHaveHappened[error.outcome], false);
  assert.equal(error.kind, "sql");
  assert.equal(typeof error.request, "string");
  await assert.rejects(error.retry(), /^Error: D1_ERROR: no such table/);
  await assert.rejects(db.dump(), /D1_DUMP_ERROR/);
});

test("a program of the second release follows changes and watches a query", async () => {
  const db = connect({ url: REPLICA, database, WebSocket, deadline: 60_000 });
  const session = db.withSession("first-primary");
  await session.prepare("CREATE TABLE plays AS SELECT 1 AS n").run();
  const statuses = new Set<Status>();
  const onStatus = (status: Status, _reason: string) => void statuses.add(status);

  const until = session.getBookmark() ?? undefined;
  const signal = new AbortController().signal;
  const wanted: ChangesOptions = { since: "snapshot", until, net: false, tables: ["plays"], signal, onStatus };
  const events: ChangeEvent[] = [];
  for await (const event of db.changes(wanted)) events.push(event);
  // This fails the type check if a kind of change is added or removed.
  const hasRow: Record<Change["op"], boolean> = {
    ...{ c: true, r: true, u: true, d: true },
    ...{ schema: false, rename: false, drop: false, truncate: false, touched: false },
  };
  const rows = events.flatMap(({ changes }) => changes).filter(({ op }) => hasRow[op]);
  assert.deepEqual(rows, [{ op: "r", table: "plays", key: { rowid: 1 }, after: { n: 1 } }]);
  const end = events.at(-1);
  assert.deepEqual([end?.cursor, end?.bookmark, end?.last], [until, until, true]);

  const seen: LiveResult<{ n: number }>[] = [];
  const how: WatchOptions = { token: undefined, every: undefined, onStatus, onError: assert.ifError };
  const watch: Watch = session.prepare("SELECT n FROM plays").watch<{ n: number }>((result) => seen.push(result), how);
  await session.prepare("UPDATE plays SET n = 2").run();
  await watch.reach(session.getBookmark());
  const last = seen.at(-1);
  assert.deepEqual([last?.results, last?.columns, last?.rows], [[{ n: 2 }], ["n"], [[2]]]);
  assert.deepEqual([watch.status, watch.bookmark, statuses.has("live")], ["live", session.getBookmark(), true]);
  watch.close();
});
