/** At stake: a program that manages its customers' databases changes the right one, once, and is told the truth. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { connect, TidemarkError } from "tidemark-client";
import { connectAdmin, type Erasure } from "tidemark-client/admin";
import { GUARDED, newDatabase, PRIMARY, REPLICA } from "./cluster.js";

const MEGABYTE = 1 << 20;
const admin = connectAdmin({ url: REPLICA, deadline: 60_000 });

const named = (purpose: string) => `${purpose}-${process.pid}`;
const success = (result: unknown, messages: object[] = []) => Response.json({ success: true, result, messages });
const through = (fetch: (url: string, init: RequestInit) => Promise<Response>, deadline = 60_000) =>
  connectAdmin({ url: PRIMARY, fetch, deadline });

async function failure(promise: Promise<unknown>): Promise<TidemarkError> {
  const error = await promise.then(
    () => assert.fail("it succeeded"),
    (error: unknown) => error,
  );
  assert.ok(error instanceof TidemarkError, String(error));
  return error;
}

test("a database is created, described, limited and deleted", async () => {
  const name = named("managed");
  const created = await admin.createDatabase(name, { location: "enam", sizeLimit: MEGABYTE });
  assert.deepEqual([created.name, created.size_limit, created.running_in_region], [name, MEGABYTE, "ENAM"]);
  assert.ok(Date.parse(created.created_at) > 0 && created.file_size >= 0 && created.num_tables === 0);
  const taken = await failure(admin.createDatabase(name));
  assert.deepEqual([taken.outcome, taken.kind], ["failed", "database_exists"]);

  const db = connect({ url: PRIMARY, database: name });
  const fill = () => db.exec(`CREATE TABLE large AS SELECT zeroblob(${MEGABYTE})`);
  await assert.rejects(fill(), /SQLITE_FULL/);
  assert.equal((await admin.setSizeLimit(name, 4 * MEGABYTE)).size_limit, 4 * MEGABYTE);
  await fill();
  assert.equal((await admin.setSizeLimit(created.uuid, null)).size_limit, undefined);

  assert.deepEqual(await admin.deleteDatabase(name), { warnings: [] });
  assert.equal((await failure(admin.describeDatabase(name))).kind, "no_database");
});

test("a database is suspended, but not by a node without tokens", async () => {
  const [name, owner] = [named("suspended"), connectAdmin({ ...GUARDED, deadline: 60_000 })];
  await owner.createDatabase(name);
  for (const access of ["read", "none", "full"] as const) {
    await owner.setAccess(name, access);
    assert.equal((await owner.describeDatabase(name)).access ?? "full", access);
  }
  await admin.createDatabase(name);
  await assert.rejects(admin.setAccess(name, "none"), /would stop no client/);
});

test("a copy has its template's rows, and the node gets no deadline for it", async () => {
  const template = await newDatabase("template");
  await connect({ url: PRIMARY, database: template }).exec("CREATE TABLE plans AS SELECT 'free' AS name");
  const hasty = through((url, init) => {
    assert.equal(new Headers(init.headers).get("tidemark-deadline"), null);
    return fetch(url, init);
  }, 1);
  const copy = await hasty.createDatabase(named("copy"), { template, sizeLimit: MEGABYTE });
  assert.equal(copy.size_limit, MEGABYTE);
  assert.equal(
    await connect({ url: PRIMARY, database: copy.uuid }).prepare("SELECT * FROM plans").first("name"),
    "free",
  );
  await assert.rejects(admin.createDatabase(named("orphan"), { template: "missing" }), /template.*'missing'/);
});

test("the location and the jurisdiction reach the node", async () => {
  for (const options of [{ location: "nowhere" }, { jurisdiction: "nowhere" }]) {
    assert.match((await failure(admin.createDatabase(named("placed"), options))).message, /location|jurisdiction/);
  }
});

test("a list has all pages, also if it is retried in the middle", async () => {
  const names = ["a", "b", "c"].map((letter) => `${named("listed")}-${letter}`);
  for (const name of names) await admin.createDatabase(name);
  let pages = 0;
  const paged = through(async (url, init) => {
    pages += 1;
    if (pages === 2) return new Response(null, { status: 403 });
    const { result } = (await (await fetch(url, init)).json()) as { result: unknown[] };
    return success(result.slice(0, 1));
  });
  const pattern = `${named("listed")}-*`;
  const listed = await admin.listDatabases(pattern);
  assert.deepEqual(
    listed.map(({ name, is_being_created }) => [name, is_being_created]),
    names.map((name) => [name, false]),
  );
  assert.deepEqual(await (await failure(paged.listDatabases(pattern))).retry(), listed);
  await assert.rejects(through(async () => success(listed)).listDatabases(pattern), /does not advance/);
  assert.equal((await failure(admin.listDatabases("a&b"))).kind, "bad_request");
});

test("a change whose first answer is lost counts once", async () => {
  const seen = new Set<string | null>();
  const lossy = through(async (url, init) => {
    const id = new Headers(init.headers).get("tidemark-request-id");
    const answer = await fetch(url, init);
    if (seen.has(id)) return answer;
    seen.add(id);
    await answer.text();
    throw new Error("the connection broke");
  });
  const [template, copy] = [named("lossy"), named("lossy-copy")];
  await lossy.createDatabase(template);
  await lossy.createDatabase(copy, { template });
  await lossy.setSizeLimit(copy, MEGABYTE);
  await lossy.deleteDatabase(copy);
  assert.ok((await lossy.eraseDatabase(template)).is_erased);
});

test("without an answer from a node, a change is unknown and a question has failed", async () => {
  for (const answer of [() => Promise.reject(new Error("the connection broke")), async () => new Response("<html>")]) {
    const cut = through(answer, 100);
    assert.equal((await failure(cut.deleteDatabase("any"))).outcome, "unknown");
    assert.equal((await failure(cut.describeDatabase("any"))).outcome, "failed");
    assert.equal((await failure(cut.eraseDatabase("any"))).outcome, "failed");
  }
});

test("an erasure that is retried spares the next database of that name", async () => {
  const name = await newDatabase("erased");
  let isRefused = true;
  const hindered = through(async (url, init) =>
    init.method === "POST" && isRefused ? new Response(null, { status: 403 }) : fetch(url, init),
  );
  const { uuid } = await admin.describeDatabase(name);
  const error = await failure(hindered.eraseDatabase(name));
  await admin.deleteDatabase(name);
  const next = await admin.createDatabase(name);
  isRefused = false;
  assert.deepEqual(((await error.retry()) as Erasure).erased, [{ name, uuid }]);
  assert.equal((await admin.describeDatabase(name)).uuid, next.uuid);
});

test("a database with branches is erased only if the call says what becomes of them", async () => {
  for (const branches of ["keep", "erase"] as const) {
    const [name, branch] = [await newDatabase(`trunk-${branches}`), named(`branch-${branches}`)];
    const path = `/client/v4/accounts/tests/d1/database/${name}/branch`;
    const branched = await fetch(PRIMARY + path, { method: "POST", body: JSON.stringify({ name: branch }) });
    assert.equal(branched.status, 200, await branched.text());
    assert.equal((await failure(admin.eraseDatabase(name))).outcome, "failed");
    assert.ok((await admin.eraseDatabase(name, { branches })).is_erased);
    assert.equal((await admin.listDatabases(branch)).length, branches === "keep" ? 1 : 0);
  }
});

test("a deletion returns the node's warnings", async () => {
  const warned = through(async () => success(null, [{ code: 0, message: "The history is off." }]));
  assert.deepEqual(await warned.deleteDatabase("any"), { warnings: ["The history is off."] });
});

test("what would reach another path or remove a limit by accident is not sent", async () => {
  const unsent = through(async () => success({}));
  const calls = [
    ...["", "..", "a/b", "a?b", undefined as never].map((name) => unsent.deleteDatabase(name)),
    ...[Number.NaN, Number.POSITIVE_INFINITY, undefined as never].map((bytes) => unsent.setSizeLimit("any", bytes)),
    unsent.createDatabase("any", { sizeLimit: Number.NaN }),
    unsent.setAccess("any", undefined as never),
  ];
  for (const error of await Promise.all(calls.map(failure))) {
    assert.deepEqual([error.outcome, error.kind, error.request], ["failed", undefined, undefined]);
  }
});

test("reads are fresh until they are set", async () => {
  const name = named("fresh");
  assert.equal((await admin.createDatabase(name)).reads, "fresh");
  assert.equal((await admin.setReads(name, "global")).reads, "global");
  assert.equal((await admin.setReads(name, "session")).reads, undefined);
  assert.equal((await admin.createDatabase(named("global"), { reads: "global" })).reads, "global");
});

test("a transaction is reverted, and a later value stays if that is chosen", async () => {
  const name = await newDatabase("reverted");
  const db = connect({ url: PRIMARY, database: name }).withSession("first-primary");
  const run = (sql: string) => db.prepare(sql).run();
  await run("CREATE TABLE seats (id INTEGER PRIMARY KEY, price); INSERT INTO seats VALUES (1, 10), (2, 20)");
  await run("UPDATE seats SET price = 0");
  const mistake = db.getBookmark() ?? assert.fail("a write has a bookmark");
  await run("UPDATE seats SET price = 25 WHERE id = 2");

  const preview = await admin.previewRevert(name, mistake);
  const found = preview.tables.map((it) => [it.name, it.updated, it.conflicts.length]);
  assert.deepEqual([preview.later_transactions, found], [1, [["seats", 1, 1]]]);
  assert.match((await failure(admin.revert(name, mistake))).message, /conflicts in 1 of the rows/);
  const { rows, bookmark } = await admin.revert(name, mistake, { conflicts: "keep" });
  assert.deepEqual([rows?.updated, rows?.kept], [1, 1]);
  const after = connect({ url: REPLICA, database: name }).withSession(bookmark);
  assert.deepEqual(await after.prepare("SELECT price FROM seats ORDER BY id").raw(), [[10], [25]]);
});
