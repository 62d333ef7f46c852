/** At stake: a write counts once, whatever becomes of its answers, and the program is told the truth about it. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import { type AddressInfo, createConnection } from "node:net";
import { type TestContext, test } from "node:test";
import { connect, TidemarkError } from "tidemark-client";
import { newDatabase, PRIMARY, UNTRUSTED } from "./cluster.js";

type Answer = (request: IncomingMessage, response: ServerResponse, body: string) => void | Promise<void>;

/** A server in the place of a node, or of what may stand before it. Ends with the test. */
async function standIn(context: TestContext, answer: Answer): Promise<string> {
  const server = createServer(async (request, response) => {
    const pieces: Buffer[] = [];
    for await (const piece of request) pieces.push(piece);
    await answer(request, response, Buffer.concat(pieces).toString());
  });
  const url = await listening(server);
  context.after(() => {
    server.closeAllConnections();
    server.close();
  });
  return url;
}

async function listening(server: Server): Promise<string> {
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/**
 * An address that refuses connections: the near end of one that the test itself holds open. A port that was merely
 * given back could be another program's by now.
 */
async function nobody(context: TestContext): Promise<string> {
  const server = createServer();
  const socket = createConnection(Number(new URL(await listening(server)).port), "127.0.0.1");
  await once(socket, "connect");
  context.after(() => {
    socket.destroy();
    server.closeAllConnections();
    server.close();
  });
  return `http://127.0.0.1:${socket.localPort}`;
}

/** A `fetch` that fails as the real one does where nobody listens, but before any timer can fire. */
async function refusing(context: TestContext): Promise<() => Promise<Response>> {
  const refused = fetch(await nobody(context));
  await assert.rejects(refused);
  return () => refused;
}

/** A `fetch` that no deadline cuts short. The deadline then only ends the retries, however slow the machine is. */
function unhurried(url: string, init: RequestInit): Promise<Response> {
  const headers = new Headers(init.headers);
  headers.set("tidemark-deadline", "60s");
  return fetch(url, { ...init, headers, signal: null });
}

async function failure(promise: Promise<unknown>): Promise<TidemarkError> {
  const error = await promise.then(
    () => assert.fail("it succeeded"),
    (error: unknown) => error,
  );
  assert.ok(error instanceof TidemarkError, String(error));
  return error;
}

/** Hands a request on to the primary. */
async function handedOn(request: IncomingMessage, body: string): Promise<Response> {
  const headers = Object.entries(request.headers).filter(([name]) => /^(tidemark|content-type|x-)/.test(name));
  return fetch(PRIMARY + request.url, { method: "POST", headers: headers as [string, string][], body });
}

test("a write whose answers are lost counts once", async (context) => {
  const database = await newDatabase("lost-answers");
  await connect({ url: PRIMARY, database }).exec("CREATE TABLE t (a)");
  let tries = 0;
  const url = await standIn(context, async (request, response, body) => {
    tries += 1;
    const answer = await handedOn(request, body);
    const text = await answer.text();
    if (tries < 3) request.socket.destroy();
    else response.end(text);
  });
  const { meta } = await connect({ url, database }).prepare("INSERT INTO t VALUES (1)").run();
  assert.deepEqual([tries, meta.total_attempts, meta.changes], [3, 3, 1]);
  const count = connect({ url: PRIMARY, database }).prepare("SELECT count(*) AS n FROM t");
  assert.equal(await count.first("n"), 1);
});

test("an outcome that stays unknown says so, and can be asked for again under the same id", async (context) => {
  const database = await newDatabase("unknown-outcome");
  const direct = connect({ url: PRIMARY, database });
  await direct.exec("CREATE TABLE t (a)");
  let cut = true;
  const ids = new Set<unknown>();
  const url = await standIn(context, async (request, response, body) => {
    ids.add(request.headers["tidemark-request-id"]);
    const answer = await handedOn(request, body);
    const text = await answer.text();
    if (cut) request.socket.destroy();
    else response.end(text);
  });
  const db = connect({ url, database, deadline: 700, fetch: unhurried });
  const insert = db.prepare("INSERT INTO t VALUES (1)").run();
  const error = await failure(insert);
  assert.equal(error.outcome, "unknown");
  assert.ok(error.message.startsWith(`D1_ERROR: the outcome of request ${error.request} is unknown: `), error.message);
  // Programs for D1 repeat what fails with these words, under no id.
  assert.doesNotMatch(error.message, /Network connection lost/);
  cut = false;
  const again = (await error.retry()) as Awaited<typeof insert>;
  assert.equal(again.meta.changes, 1);
  assert.deepEqual([...ids], [error.request]);
  assert.equal(await direct.prepare("SELECT count(*) AS n FROM t").first("n"), 1);
});

test("doubt is not settled by a later refusal", async (context) => {
  let tries = 0;
  const url = await standIn(context, (request, response) => {
    tries += 1;
    if (tries === 1) request.socket.destroy();
    else response.writeHead(400, { "tidemark-failure": "sql" }).end('{"success":false,"error":"no such table: t"}');
  });
  const error = await failure(connect({ url, database: "any" }).prepare("INSERT INTO t VALUES (1)").run());
  assert.deepEqual([tries, error.outcome], [2, "unknown"]);
  assert.equal((await failure(error.retry())).outcome, "unknown");
});

test("doubt from one retry holds for every other retry of the same request", async () => {
  let tries = 0;
  const losingTheSecond = async () => {
    tries += 1;
    if (tries === 2) throw new Error("the connection broke");
    return new Response("", { status: 413 });
  };
  const first = await failure(connect({ url: PRIMARY, database: "any", fetch: losingTheSecond }).exec("DELETE FROM t"));
  const second = await failure(first.retry());
  const third = await failure(first.retry());
  assert.deepEqual([first.outcome, second.outcome, third.outcome], ["failed", "unknown", "unknown"]);
});

test("a request that a proxy refuses has failed, even if the proxy's page breaks off", async () => {
  const page = new ReadableStream({ pull: (stream) => stream.error(new Error("cut")) });
  const refusing = async () => new Response(page, { status: 413 });
  const error = await failure(connect({ url: PRIMARY, database: "any", fetch: refusing }).exec("DELETE FROM t"));
  assert.deepEqual([error.outcome, error.kind], ["failed", "too_large"]);
});

test("a request to a node with an untrusted certificate fails at once, or goes to the next node", async () => {
  let tries = 0;
  const counting = (url: string, init: RequestInit) => {
    tries += 1;
    return fetch(url, init);
  };
  const database = await newDatabase("untrusted");
  const error = await failure(connect({ url: UNTRUSTED, database, fetch: counting }).exec("CREATE TABLE t (a)"));
  assert.deepEqual([tries, error.outcome], [1, "failed"], error.message);
  assert.match(error.message, /certificate/);
  await connect({ url: [UNTRUSTED, PRIMARY], database }).exec("CREATE TABLE t (a)");
});

test("a token that cannot be sent is refused before any request", () => {
  assert.throws(() => connect({ url: PRIMARY, database: "any", token: "two\nlines" }), { outcome: "failed" });
});

test("a node may lie under a path prefix", async (context) => {
  const database = await newDatabase("prefix");
  const proxy = await standIn(context, async (request, response, body) => {
    request.url = request.url?.match(/^\/a\/b(\/.*)/)?.[1] ?? "/outside";
    response.end(await (await handedOn(request, body)).text());
  });
  for (const url of [`${proxy}/a/b`, `${proxy}/a/b/`]) {
    assert.equal(await connect({ url, database }).prepare("SELECT 1 AS n").first("n"), 1);
  }
});

test("without any connection nothing happened, in words that programs for D1 know", async (context) => {
  const refuse = await refusing(context);
  let tries = 0;
  const counting = () => {
    tries += 1;
    return refuse();
  };
  const url = [await nobody(context), await nobody(context)];
  const db = connect({ url, database: "any", deadline: 500, fetch: counting });
  const error = await failure(db.prepare("SELECT 1").all());
  assert.deepEqual([error.outcome, error.kind], ["failed", "unavailable"]);
  assert.match(error.message, /^D1_ERROR: Network connection lost\. .*refused/i);
  // Each round tries both nodes. The pauses take at least 20, 40, 80, 160 and 320 ms, and the last does not fit.
  assert.ok(tries <= 10, `the deadline holds: ${tries} tries`);
});

test("a program that wakes too late from its pause makes no try that could only end in doubt", async (context) => {
  const deadline = 1_000;
  const block = () => {
    const until = performance.now() + deadline;
    while (performance.now() < until);
  };
  const refuse = await refusing(context);
  let tries = 0;
  const blocking = () => {
    tries += 1;
    return refuse().finally(() => setTimeout(block, 0));
  };
  const db = connect({ url: await nobody(context), database: "any", deadline, fetch: blocking });
  const error = await failure(db.prepare("SELECT 1").all());
  assert.deepEqual([tries, error.outcome, error.kind], [1, "failed", "unavailable"]);
});

test("of several nodes the next is asked when one is gone, overloaded or silent", async (context) => {
  const database = await newDatabase("several-nodes");
  const busy = await standIn(context, (_, response) => {
    response.writeHead(503, { "tidemark-failure": "unavailable" }).end("{}");
  });
  const silent = await standIn(context, () => {});
  for (const first of [await nobody(context), busy, silent]) {
    const db = connect({ url: [first, PRIMARY], database, deadline: 60_000 });
    assert.equal(await db.prepare("SELECT 1 AS n").first("n"), 1);
    const { meta } = await db.prepare("SELECT 1").all();
    assert.equal(meta.total_attempts, 1, "the node that answered is asked first");
  }
});

test("a node that asks to be left alone is", async (context) => {
  const times: number[] = [];
  const url = await standIn(context, (_, response) => {
    times.push(performance.now());
    // The second pause would end after the deadline.
    const headers = { "tidemark-failure": "overloaded", "retry-after": times.length === 1 ? "2" : "3600" };
    response.writeHead(429, headers).end('{"success":false,"error":"D1 DB is overloaded."}');
  });
  const error = await failure(connect({ url, database: "any", deadline: 60_000 }).prepare("SELECT 1").all());
  assert.deepEqual([error.outcome, error.kind, times.length], ["failed", "overloaded", 2]);
  assert.ok((times[1] as number) - (times[0] as number) >= 1_990);
});

test("a redirection is not followed, and a page that no node wrote is no answer", async (context) => {
  const seen: unknown[] = [];
  const stranger = await standIn(context, (request, response) => {
    seen.push(request.headers.authorization);
    response.end("[]");
  });
  const moved = await standIn(context, (_, response) => {
    response.writeHead(307, { location: stranger }).end();
  });
  const options = { database: "any", token: "secret", deadline: 500, fetch: unhurried };
  assert.equal(
    (
      await failure(
        connect({ ...options, url: moved })
          .prepare("SELECT 1")
          .all(),
      )
    ).outcome,
    "failed",
  );
  assert.deepEqual(seen, []);
  const page = await standIn(context, (_, response) => {
    response.end("<h1>Welcome</h1>");
  });
  const error = await failure(
    connect({ ...options, url: page })
      .prepare("SELECT 1")
      .all(),
  );
  assert.equal(error.outcome, "unknown");
  assert.match(error.message, /not by a node: <h1>Welcome/);
});
