/** At stake: each user's bookmark reaches the node with that user's queries, and no cookie locks a user out. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { mock, test } from "node:test";
import { type Client, createClient, type TransactionMode } from "@libsql/client";
import { bookmarkCookie, bookmarks, withBookmarkCookie } from "tidemark-client/libsql";
import { newDatabase, PRIMARY, REPLICA } from "./cluster.js";

const INSERT = "INSERT INTO t VALUES (1)";
const READS: ((db: Client) => Promise<unknown>)[] = [
  (db) => db.execute("WITH one AS (SELECT 1) SELECT * FROM one"),
  (db) => db.execute("-- a comment\nSELECT 1"),
  (db) => db.execute("VALUES (1)"),
  (db) => db.execute("PRAGMA table_info(t)"),
  (db) => db.batch(["SELECT 1", "SELECT 2"]),
  (db) => db.executeMultiple("SELECT 1; SELECT 2"),
  (db) => transact(db, "read", "SELECT * FROM t"),
  (db) => transact(db, "write", "SELECT * FROM t"),
];
const realFetch = fetch;
const fetches = mock.method(globalThis, "fetch").mock;

async function open(purpose: string, reads = "session") {
  const name = await newDatabase(`cookie-${purpose}`, reads);
  const at = (node: string) => createClient({ url: `${node}/db/${name}/`, ...bookmarks });
  await at(PRIMARY).execute("CREATE TABLE t (a)");
  return { name, primary: at(PRIMARY), replica: at(REPLICA) };
}

/** Does the work for a user whose cookie has this value. Returns the new value, or nothing if none is set. */
async function visit(value: string, work: () => Promise<unknown>): Promise<string> {
  const handler = withBookmarkCookie(() => work().then(() => new Response()));
  const response = await handler(new Request(PRIMARY, { headers: { cookie: `a=b; tidemark=${value}; c=d` } }));
  return /^tidemark=([^;]*)/.exec(response.headers.get("set-cookie") ?? "")?.[1] ?? "";
}

/** The bookmark that was last sent with this SQL. */
function sentWith(sql: string) {
  const sent = fetches.calls.map((call) => call.arguments[1]);
  const last = sent.findLast((init) => String(init?.body).includes(`"${sql}"`));
  assert.ok(last, sql);
  return new Headers(last.headers).get("tidemark-at-least");
}

async function transact(db: Client, mode: TransactionMode, sql: string) {
  const transaction = await db.transaction(mode);
  await transaction.execute(sql);
  await transaction.commit();
}

/** The bookmark of a database's newest state. */
async function newest(database: string) {
  const url = `${PRIMARY}/client/v4/accounts/tests/d1/database/${database}/query`;
  const answer = await realFetch(url, { method: "POST", body: JSON.stringify({ sql: "SELECT 1" }) });
  await answer.text();
  return answer.headers.get("x-d1-bookmark");
}

const count = async (db: Client) => Number((await db.execute("SELECT count(*) FROM t")).rows[0]?.[0]);
const { name, primary, replica } = await open("one");
const other = await open("other");
const write = () => primary.execute(INSERT);

test("users who share a client send their own bookmarks, and their reads set no cookie", async () => {
  const cookies = [await visit("", write), await visit("", write), ""];
  assert.equal(new Set(cookies).size, 3);
  // By default, the client would queue all calls after the twentieth.
  const users = Array.from({ length: 30 }, async (_, user) => {
    const [cookie, sql] = [cookies[Math.floor(user / 10)] ?? "", `SELECT ${user}`];
    assert.equal(await visit(cookie, () => replica.execute(sql)), "");
    assert.equal(sentWith(sql), new URLSearchParams(cookie).get(name));
  });
  await Promise.all(users);
});

test("the cookie keeps the eight databases that were written last", async () => {
  const first = await visit("", write);
  const older = Array.from({ length: 20 }, (_, i) => first.replace(name, `old${i}`));
  const cookie = await visit([...older, first].join("&"), () => other.primary.execute(INSERT));
  const kept = new URLSearchParams(cookie);
  assert.deepEqual([...kept.keys()].slice(6), [name, other.name]);
  await visit(cookie, () => Promise.all([replica.execute("SELECT 1"), other.replica.execute("SELECT 2")]));
  assert.deepEqual([sentWith("SELECT 1"), sentWith("SELECT 2")], [kept.get(name), kept.get(other.name)]);
});

test("a bad cookie fails no read, and each kind of write replaces it and takes effect once", async () => {
  const foreign = (await visit("", () => other.primary.execute(INSERT))).replace(other.name, name);
  const damaged = foreign.replace(/=.{8}/, "=ffffffff");
  const writes = [
    () => replica.execute(INSERT),
    () => replica.batch([INSERT], "write"),
    () => replica.executeMultiple(`SELECT 1; ${INSERT}`),
    () => transact(replica, "write", INSERT),
    () => transact(primary, "write", INSERT),
  ];
  let rows = await count(primary);
  const read = async () => assert.equal(await count(replica), rows);
  const unreadable = `%&${name}=%0A`;
  for (const bad of [unreadable, foreign, damaged]) {
    for (const work of writes) {
      const cookie = await visit(bad, work);
      rows += 1;
      assert.equal(cookie, `${name}=${await newest(name)}`);
      // An unreadable cookie counts as none, so the replica need not have a write that went to the primary.
      assert.equal(await visit(bad, bad === unreadable ? () => count(replica) : read), "");
      assert.equal(await visit(cookie, read), "");
    }
    for (const work of READS) assert.equal(await visit(bad, () => work(primary)), "");
  }
});

test("no kind of read sets the cookie, even if others have written", async () => {
  const cookie = await visit("", write);
  for (const read of READS) {
    await write();
    for (const given of ["", cookie]) assert.equal(await visit(given, () => read(replica)), "", String(read));
  }
});

test("a write sets the cookie, however its SQL begins", async () => {
  const texts = [
    `WITH one AS (SELECT 1) ${INSERT}`,
    `/* SELECT */ ${INSERT}`,
    "CREATE VIEW v AS SELECT 1",
    "DROP VIEW v",
  ];
  for (const run of [(sql: string) => replica.execute(sql), (sql: string) => transact(replica, "deferred", sql)]) {
    for (const sql of texts) assert.equal(await visit("", () => run(sql)), `${name}=${await newest(name)}`, sql);
  }
});

test("an old cookie hides no write that a read without it would see", async () => {
  for (const reads of ["session", "fresh", "global"]) {
    const { primary, replica } = await open(reads, reads);
    const cookie = await visit("", () => replica.execute(INSERT));
    // Under `session`, a read sees only the writes that went through its own node.
    const writer = reads === "session" ? replica : primary;
    for (let rows = 2; rows < 10; rows++) {
      // This could be another user's write, or one that came after the head of a response.
      await writer.execute(INSERT);
      await visit(cookie, async () => assert.equal(await count(replica), rows, reads));
    }
  }
});

test("a cookie shows a write at another node, and that node's copy still answers", async () => {
  const { primary, replica } = await open("copy");
  let [rows, servedBy] = [0, ""];
  while (rows < 8 || !servedBy.includes("replica")) {
    const cookie = await visit("", () => primary.execute(INSERT));
    rows += 1;
    await visit(cookie, async () => assert.equal(await count(replica), rows));
    await visit(cookie, () => count(replica));
    servedBy = (await fetches.calls.at(-1)?.result)?.headers.get("tidemark-served-by") ?? "";
    assert.ok(rows < 200, "the leader answers every read");
  }
});

test("a node that knows neither header still gets a cookie's reads right", async (t) => {
  t.after(() => fetches.mockImplementation(realFetch));
  fetches.mockImplementation(async (url, init) => {
    const headers = new Headers(init?.headers);
    headers.delete("tidemark-at-least");
    const answer = await realFetch(url, { ...init, headers });
    const copy = new Response(answer.body, answer);
    copy.headers.delete("tidemark-wrote");
    return copy;
  });
  for (let round = 0; round < 4; round++) {
    const rows = (await count(primary)) + 1;
    const cookie = await visit("", write);
    assert.equal(cookie, `${name}=${await newest(name)}`);
    assert.equal(await visit(cookie, async () => assert.equal(await count(replica), rows)), "");
  }
});

test("a web response keeps its status and its cookies, also if it is immutable", async () => {
  const options = { name: "mark", attributes: "Secure" };
  const answer = (response: Response) =>
    withBookmarkCookie(() => write().then(() => response), options)(new Request(PRIMARY));
  const redirect = await answer(Response.redirect(`${PRIMARY}/next`, 303));
  assert.deepEqual([redirect.status, redirect.headers.get("location")], [303, `${PRIMARY}/next`]);
  assert.match(redirect.headers.getSetCookie().join("|"), /^mark=[^;]+; Secure$/);
  const page = await answer(new Response("page", { headers: { "set-cookie": "a=1" } }));
  assert.match(page.headers.getSetCookie().join("|"), /^a=1\|mark=/);
  assert.equal(await page.text(), "page");
});

test("a response of Node.js keeps its cookies, however they are set", async (t) => {
  const own = ["a=1", "b=2"];
  const ways: ((response: ServerResponse) => ServerResponse)[] = [
    (response) => response.setHeader("set-cookie", own),
    (response) => response.setHeader("set-cookie", "replaced=1").writeHead(200, { "Set-Cookie": own }),
    (response) => response.writeHead(200, "Fine", ["Set-Cookie", "a=1", "set-cookie", "b=2"]),
    (response) =>
      response.writeHead(
        200,
        own.map((cookie) => ["set-cookie", cookie]),
      ),
  ];
  for (const way of ways) {
    const server = createServer((request, response) =>
      bookmarkCookie()(request, response, () =>
        request.resume().on("end", () => write().then(() => way(response).end())),
      ),
    );
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const { port } = server.address() as AddressInfo;
    const { headers } = await fetch(`http://127.0.0.1:${port}`, { method: "POST", body: "x".repeat(200_000) });
    assert.match(
      headers.getSetCookie().join("|"),
      /^a=1\|b=2\|tidemark=[^;]+; Path=\/; Max-Age=3600; HttpOnly; SameSite=Lax$/,
    );
  }
});
