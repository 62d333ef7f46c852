/**
 * At stake: a program written for the first release of this package (0.1.0, commit c6b0eee) passes the type check and does
 * what it did. It uses every public item of that release; what is added later belongs elsewhere.
 */

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  connect,
  Database,
  type ExecResult,
  type Meta,
  type Options,
  type Outcome,
  type Result,
  Session,
  Statement,
  TidemarkError,
} from "tidemark-client";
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
