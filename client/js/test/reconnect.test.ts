/** At stake: whatever happens to a connection, nothing is missed or told twice, and no outage passes for silence. */

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { type TestContext, test } from "node:test";
import { connect, type Statement, type WatchOptions } from "tidemark-client";

const NODES = ["http://a.invalid", "http://b.invalid"];
const at = (seq: number) => `00000001-00000000-0000000${seq}-${"0".repeat(32)}`;
const state = (seq: number, ...answers: object[]) => ({ type: "state", bookmark: at(seq), answers });
const whole = (id: number, text: string) => ({ id, etag: text, columns: ["c"], rows: [...text].map((c) => [c]) });
const error = (status: number, id?: number) => ({ type: "error", id, status, kind: `kind ${status}`, message: "no" });

/** A database whose sockets the test answers. Each write leads to state 5. */
function scripted(context: TestContext, url = NODES) {
  const events = new EventEmitter();
  class Socket extends EventTarget {
    sent: Record<string, unknown>[] = [];
    isClosed = false;
    constructor(readonly url: string) {
      super();
      events.emit("socket", this);
    }
    send(text: string) {
      this.sent.push(JSON.parse(text));
      events.emit("sent");
    }
    close() {
      this.isClosed = true;
    }
    say(...messages: object[]) {
      for (const one of messages) this.dispatchEvent(new MessageEvent("message", { data: JSON.stringify(one) }));
    }
  }
  const fetch = async () => new Response("[]", { headers: { "x-cf-d1-session-commit-token": at(5) } });
  const accept = async () => {
    const [socket] = (await once(events, "socket")) as [Socket];
    socket.dispatchEvent(new Event("open"));
    return socket;
  };
  const watch = (statement: Statement, options: WatchOptions = {}) => {
    const told: unknown[] = [];
    const watch = statement.watch(({ rows }) => told.push(rows.splice(0).join("")), {
      ...options,
      onStatus: (status) => told.push(status),
      onError: ({ kind }) => told.push(kind),
    });
    context.after(watch.close);
    return Object.assign(watch, { told });
  };
  return { db: connect({ url, database: "d", fetch, WebSocket: Socket }), accept, watch, events };
}

test("watches share a socket, and resume at the next node", async (context) => {
  const { db, accept, watch } = scripted(context);
  const [one, two] = [watch(db.prepare("1").bind(7), { token: "t" }), watch(db.prepare("2"), { every: "5s" })];
  const first = await accept();
  const patch = [
    { at: 0, delete: 1, insert: [] },
    { at: 2, delete: 0, insert: [["d"]] },
  ];
  first.say(state(2, whole(1, "abc"), { ...whole(2, "x"), bookmark: at(1) }), { type: "later" });
  first.say(state(3, { id: 1, etag: "bcd", patch }), state(4));
  assert.deepEqual([one.bookmark, two.bookmark], [at(4), at(1)]);
  first.dispatchEvent(new Event("close"));
  first.say(state(5, whole(1, "late")));

  const second = await accept();
  assert.equal(second.url, "ws://b.invalid/tidemark/v1/databases/d/live");
  const resumed = { type: "watch", id: 1, sql: "1", params: [7], token: "t", after: at(4), etag: "bcd", patch: true };
  assert.deepEqual(second.sent[1], resumed);
  second.say(state(5));
  assert.deepEqual([one.status, one.bookmark], ["offline", at(4)]);
  second.say(state(5, { id: 1, etag: "bcd" }), state(6, { id: 1, etag: "cdd", patch }));
  assert.deepEqual(one.told, ["live", "abc", "bcd", "offline", "live", "cdd"]);
  one.close();
  await two.close();
  assert.ok(second.isClosed);
});

test("a session asks for its own write", async (context) => {
  const { db, accept, watch } = scripted(context);
  const session = db.withSession();
  const one = watch(session.prepare("1"));
  const socket = await accept();
  socket.say(state(1, whole(1, "a")));
  assert.equal(session.getBookmark(), at(1));
  await session.prepare("write").run();
  assert.deepEqual(socket.sent.slice(2), [{ type: "reach", bookmark: at(5) }]);
  const reached = one.reach().then(() => one.bookmark);
  socket.say(state(4));
  await new Promise(setImmediate);
  socket.say(state(5));
  assert.equal(await reached, at(5));
});

test("the at_bookmark of an import or export serves as a bookmark", async (context) => {
  const { db, accept, watch } = scripted(context);
  const ofJob = `${at(3)}-${"5e".repeat(16)}`;
  assert.equal(db.withSession(ofJob).getBookmark(), at(3));
  const one = watch(db.prepare("1"));
  const socket = await accept();
  socket.say(state(1, whole(1, "a")));
  const reached = one.reach(ofJob).then(() => one.bookmark);
  assert.deepEqual(socket.sent.at(-1), { type: "reach", bookmark: at(3) });
  socket.say(state(3));
  assert.equal(await reached, at(3));
});

test("only temporary errors are tried again", async (context) => {
  const { db, accept, watch, events } = scripted(context, NODES.slice(1));
  const [one, two] = [watch(db.prepare("1")), watch(db.prepare("2"))];
  const socket = await accept();
  socket.say(state(1, whole(1, "a")), error(429, 2));
  await once(events, "sent");
  assert.deepEqual(socket.sent[3], socket.sent[2]);
  socket.say(error(403, 2), error(503));
  const waiting = one.reach(at(9));
  (await accept()).say(error(401));
  await assert.rejects(waiting, { kind: "kind 401" });
  assert.deepEqual(one.told, ["live", "a", "offline", "kind 401"]);
  assert.deepEqual([two.told, one.status, two.status], [["offline", "kind 403"], "closed", "closed"]);
});

test("a wrong bookmark or too long a query ends only its own watch", async (context) => {
  const { db, accept, watch } = scripted(context);
  const [one, two] = [watch(db.prepare("1")), watch(db.prepare("2"))];
  const long = watch(db.prepare("?").bind("é".repeat(64 << 10)));
  const first = await accept();
  assert.deepEqual([long.told, first.sent.length], [["too_large"], 3]);
  first.say(state(1, whole(1, "a"), whole(2, "b")));
  await one.reach(null);
  const waiting = two.reach(at(9));
  first.say({ ...error(400), kind: "bad_bookmark" });
  const second = await accept();
  assert.deepEqual([second.sent[1]?.after, second.sent[2]?.after], [at(1), at(9)]);
  second.say(error(400, 2), state(2, whole(1, "c")));
  await assert.rejects(waiting, { kind: "kind 400" });
  assert.deepEqual(one.told, ["live", "a", "offline", "live", "c"]);
});

test("a callback may change the blobs of its answer", async (context) => {
  const { db, accept } = scripted(context);
  const taken: unknown[] = [];
  context.after(db.prepare("1").watch<{ c: number[] }>(({ results }) => taken.push(results[0]?.c.pop())).close);
  (await accept()).say(state(1, { ...whole(1, "a"), rows: [[[7]]] }), state(2, { id: 1, etag: "b", patch: [] }));
  assert.deepEqual(taken, [7, 7]);
});

test("a stale node and a patch that does not fit each end the connection", async (context) => {
  const { db, accept, watch } = scripted(context);
  const one = watch(db.prepare("1"));
  (await accept()).say(state(1, whole(1, "a")), { type: "stale", message: "lost" });
  (await accept()).say(state(2, { id: 1, etag: "b", patch: [{ at: 1, delete: 1, insert: [] }] }));
  const socket = await accept();
  assert.equal(socket.sent[1]?.etag, "a");
  socket.say(state(2, whole(1, "b")));
  assert.deepEqual(one.told, ["live", "a", "stale", "offline", "live", "b"]);
});

test("a node that is stale or silent does not count as live", async (context) => {
  const { db, accept, watch } = scripted(context, NODES.slice(1));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const one = watch(db.prepare("1"));
  const socket = await accept();
  socket.say({ type: "stale", message: "lost" }, { ...state(1, whole(1, "a")), stale: "lost" });
  socket.say(state(2, whole(1, "b")));
  assert.deepEqual(one.told, ["stale", "a", "live", "b"]);
  context.mock.timers.tick(40_000);
  assert.equal(one.status, "offline");
});

test("a socket that answers no ping is replaced, and the next has time for a large message", async (context) => {
  const { db, accept, watch } = scripted(context);
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const pass = (seconds: number) => {
    for (let passed = 0; passed < seconds; passed += 1) context.mock.timers.tick(1000);
  };
  const one = watch(db.prepare("1"));
  const socket = await accept();
  socket.say(state(1, whole(1, "a")));
  pass(7);
  assert.deepEqual(socket.sent.slice(2), [{ type: "ping", id: 0 }]);
  socket.say({ type: "pong", id: 0 });
  pass(7);
  // Nodes before 0.4.0 know no ping.
  socket.say(error(400, 0));
  pass(7);
  assert.deepEqual(one.told, ["live", "a"]);
  pass(2);
  assert.ok(socket.isClosed);
  (await accept()).say(state(2, whole(1, "b")));
  pass(30);
  assert.deepEqual(one.told, ["live", "a", "offline", "live", "b"]);
});

test("a watch gets an old answer if all nodes are stale", async (context) => {
  const { db, accept, watch } = scripted(context);
  const one = watch(db.prepare("1"));
  for (const text of "abc") {
    (await accept()).say({ type: "stale", message: "lost" }, { ...state(1, whole(1, text)), stale: "lost" });
  }
  assert.deepEqual(one.told, ["stale", "c"]);
});

test("an answer that is too large has its own kind, and the watch continues", async (context) => {
  const { db, accept, watch } = scripted(context);
  const one = watch(db.prepare("1"));
  const failing = (code: number) => state(1, { id: 1, etag: code, error: { code, message: "no" } });
  (await accept()).say(failing(7907), failing(7500), state(2, whole(1, "a")));
  assert.deepEqual(one.told, ["live", "too_large", "sql", "a"]);
});

const line = (message: object) => `${JSON.stringify(message)}\n`;
const event = (cursor: string, ...tables: string[]) =>
  line({ type: "changes", cursor, last: true, changes: tables.map((table) => ({ op: "drop", table })) });

/** A database that gives these answers in turn. A text arrives byte by byte. */
function answering(...answers: (string | Response)[]) {
  const asked: string[] = [];
  const fetch = async (url: string) => {
    asked.push(`${new URL(url).host[0]} ${new URL(url).searchParams.get("since")}`);
    const answer = answers.shift() ?? assert.fail("unreachable");
    if (typeof answer !== "string") return answer;
    return new Response(ReadableStream.from([...Buffer.from(answer)].map((byte) => Uint8Array.of(byte))));
  };
  return { db: connect({ url: NODES, database: "d", fetch, deadline: 1 }), asked };
}

test("a stream resumes after its last whole event", async () => {
  const { db, asked } = answering(
    event("0") + event("1", "🌊") + event("2", "b").slice(0, -5),
    new Response("Bad Gateway", { status: 502 }),
    event("1") + line({ type: "later" }) + event("2", "b") + line({ type: "stale", message: "lost" }),
    line({ ...JSON.parse(event("2")), stale: "lost" }) + line(error(429)),
    event("3", "c") + line({ type: "end" }),
  );
  const told: string[] = [];
  for await (const { cursor, changes } of db.changes({ onStatus: (status) => told.push(status) })) {
    told.push(cursor + changes.map(({ table }) => table));
  }
  assert.deepEqual(told, ["live", "0", "1🌊", "offline", "live", "2b", "stale", "offline", "live", "3c"]);
  assert.deepEqual(asked, ["a now", "b 1", "a 1", "b 2", "a 2"]);
});

test("a node that is still reading changes is reported, and not left", async () => {
  const { db } = answering(event("0") + event("0").replace("true", "false") + event("1", "a") + line({ type: "end" }));
  const told: string[] = [];
  for await (const { cursor } of db.changes({ onStatus: (status) => told.push(status) })) told.push(cursor);
  assert.deepEqual(told, ["live", "0", "stale", "live", "1"]);
});

test("a stream throws if it is refused, or never begins", async () => {
  const first = (...answers: (string | Response)[]) =>
    answering(...answers)
      .db.changes({ onStatus() {} })
      .next();
  const gone = Response.json({ errors: [{ message: "too old" }] }, { status: 410 });
  await assert.rejects(first(gone), { message: "D1_ERROR: too old" });
  await assert.rejects(first(line(error(409))), { kind: "kind 409" });
  await assert.rejects(first(), { kind: "unavailable" });
});
