/** At stake: a dead connection costs seconds, and a slow request is neither given up nor sent twice. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { connect } from "tidemark-client";

const NODES = ["http://a.invalid", "http://b.invalid"];

async function pass(context: TestContext, ms: number): Promise<void> {
  for (let passed = 0; passed < ms; passed += 100) {
    await new Promise(setImmediate);
    context.mock.timers.tick(100);
  }
}

for (const url of [NODES, NODES.slice(1)]) {
  for (const [state, tries] of Object.entries({ absent: 2, running: 1, ok: 1 })) {
    test(`a late request has ${tries} tries if the first of ${url.length} nodes says ${state}`, async (context) => {
      context.mock.timers.enable({ apis: ["setTimeout"] });
      const ids: unknown[] = [];
      const fetch = async (target: string, { headers, signal }: RequestInit) => {
        const asked = new URL(target).searchParams;
        if (asked.has("request")) return new Response(asked.get("request") === ids[1] ? state : "ok");
        if (ids.push(new Headers(headers).get("tidemark-request-id")) >= 2) {
          await new Promise((resolve, reject) => {
            setTimeout(resolve, 6000);
            signal?.addEventListener("abort", reject);
          });
        }
        return new Response("[]", { headers: { "tidemark-served-by": "a node" } });
      };
      const insert = connect({ url, database: "d", fetch, deadline: 120_000 }).prepare("INSERT");
      await insert.run();
      await Promise.all([insert.run(), pass(context, 13_000)]);
      assert.deepEqual(ids.slice(1), Array(tries).fill(ids[1]));
    });
  }
}

test("nodes that answer everything after three seconds get few checks, and soon no second tries", async (context) => {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  let draws = 0;
  context.mock.method(Math, "random", () => (draws++ * 0.618) % 1);
  const sent = { checks: 0, tries: 0 };
  const fetch = async (target: string, { signal }: RequestInit) => {
    const isCheck = target.includes("/health");
    sent[isCheck ? "checks" : "tries"] += 1;
    await new Promise((resolve, reject) => {
      setTimeout(resolve, 3000);
      signal?.addEventListener("abort", reject);
    });
    return new Response(isCheck ? "running" : "[]");
  };
  const insert = connect({ url: NODES, database: "d", fetch, deadline: 120_000 }).prepare("INSERT");
  const run = async (count: number) => {
    let answered = 0;
    sent.checks = sent.tries = 0;
    for (let begun = 0; begun < count; begun += 1) void insert.run().then(() => answered++);
    await pass(context, 10_000);
    assert.equal(answered, count);
  };
  await run(1);
  assert.equal(sent.tries, 3);
  await run(200);
  assert.equal(sent.tries, 200);
  assert.ok(sent.checks < 60, `${sent.checks} checks`);
});

for (const [kind, keepalive, connections] of [
  ["with keepalives is replaced", "\n", 2],
  ["without keepalives is kept", "", 1],
] as const) {
  test(`after ten silent seconds, a stream ${kind}`, async (context) => {
    context.mock.timers.enable({ apis: ["setTimeout"] });
    let opened = 0;
    const fetch = async (_: string, { signal }: RequestInit) => {
      opened += 1;
      const body = new ReadableStream({
        start(stream) {
          stream.enqueue(Buffer.from(`${keepalive}{"type":"later"}\n`));
          signal?.addEventListener("abort", () => stream.error(signal.reason));
        },
      });
      return new Response(body);
    };
    const stop = new AbortController();
    const db = connect({ url: NODES, database: "d", fetch });
    const next = db.changes({ signal: stop.signal, onStatus() {} }).next();
    await pass(context, 10_000);
    stop.abort();
    await assert.rejects(next);
    assert.equal(opened, connections);
  });
}
