/** At stake: no write runs again when the cluster may have forgotten its first try, whatever the client's clocks do. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { connect, type TidemarkError } from "tidemark-client";
import { connectAdmin } from "tidemark-client/admin";
import { connectApp } from "tidemark-client/app";
import { newDatabase, PRIMARY, REPLICA } from "./cluster.js";

const HOUR = 3_600_000;
const options = { url: REPLICA, database: await newDatabase("late-retries"), deadline: 60_000 };
const direct = connect({ ...options, url: PRIMARY });
await direct.exec("CREATE TABLE t (a)");
const count = (a: string) => direct.prepare("SELECT count(*) AS n FROM t WHERE a = ?").bind(a).first("n");
type Fetch = (url: string, init: RequestInit) => Promise<Response>;
const insert = (fetch: Fetch, a = "") =>
  connect({ ...options, fetch })
    .prepare("INSERT INTO t VALUES (?)")
    .bind(a)
    .run();

/** Returns how far each clock is ahead. The test may change that. */
function clocks(context: TestContext) {
  const [wall, monotonic, ahead] = [Date.now, performance.now.bind(performance), { wall: 0, monotonic: 0 }];
  context.mock.method(Date, "now", () => wall() + ahead.wall);
  context.mock.method(performance, "now", () => monotonic() + ahead.monotonic);
  return ahead;
}

const WRITES: Record<string, (fetch: Fetch) => Promise<unknown>> = {
  "a database": insert,
  "an admin": (fetch) => connectAdmin({ ...options, fetch }).deleteDatabase("any"),
  "an app": (fetch) => connectApp({ ...options, fetch, app: "any", token: () => "any" }).call("pay", {}),
};
const GAPS = { "a sleep": { wall: HOUR }, "an hour in which the clock is set back": { wall: -HOUR, monotonic: HOUR } };

for (const [client, write] of Object.entries(WRITES)) {
  for (const [what, gap] of Object.entries(GAPS)) {
    test(`a write of ${client} is not sent again after ${what}`, async (context) => {
      const ahead = clocks(context);
      let tries = 0;
      const written = write(async () => {
        if (++tries > 1) return new Response(null, { status: 400 });
        Object.assign(ahead, gap);
        throw new TypeError("Failed to fetch");
      });
      await assert.rejects(written, { outcome: "unknown" });
      await assert.rejects(
        written.catch((error: TidemarkError) => error.retry()),
        { outcome: "unknown", message: /may have forgotten/ },
      );
      assert.equal(tries, 1);
    });
  }
}

test("a write that never ran is sent after a sleep", async (context) => {
  const ahead = clocks(context);
  await insert(async (url, init) => {
    if (ahead.wall > 0) return fetch(url, init);
    ahead.wall = HOUR;
    return new Response(null, { status: 429 });
  }, "never ran");
  assert.equal(await count("never ran"), 1);
});

test("a node refuses a retry during which the machine has slept", async (context) => {
  const ahead = clocks(context);
  const statuses: number[] = [];
  let tries = 0;
  ahead.wall = -HOUR;
  const sleepy: Fetch = async (url, init) => {
    if (++tries === 1) throw new TypeError("Failed to fetch");
    ahead.wall = 0;
    const answer = await fetch(url, init);
    statuses.push(answer.status);
    return answer;
  };
  await assert.rejects(insert(sleepy, "slept"), { outcome: "unknown" });
  assert.deepEqual([statuses, await count("slept")], [[424], 0]);
});

test("a client whose clock is wrong writes and retries", async (context) => {
  const ahead = clocks(context);
  for (const wall of [-5 * HOUR, 5 * HOUR]) {
    ahead.wall = wall;
    assert.equal((await insert(fetch)).meta.total_attempts, 1);
    let tries = 0;
    await insert(async (url, init) => {
      const answer = await fetch(url, init);
      if (++tries === 1) throw new TypeError("Failed to fetch");
      return answer;
    }, `${wall}`);
    assert.equal(await count(`${wall}`), 1);
  }
});
