/** At stake: an app's page never flickers or goes blank, and its client does not spend the user's allowance on what cannot succeed. */

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type AppOptions, connectApp, type LocalRows, type Snapshot } from "tidemark-client/app";

type Item = { id: string; votes: number };
type Api = {
  items: { kind: "read"; args: { limit: number; tags?: string[] }; row: Item; reason: "not_member" };
  vote: { kind: "write"; args: object; row: object; reason: "voted" };
};

const ONE = { limit: 1 };
const at = (seq: number) => `00000001-00000000-0000000${seq}-${"0".repeat(32)}`;
const state = (seq: number, ...answers: object[]) => ({ type: "state", bookmark: at(seq), answers });
/** `"a1 b0"` stands for the item a with one vote, and b with none. */
const whole = (id: number, text: string) => {
  const rows = text.split(" ").map(([name, votes]) => [name, Number(votes)]);
  return { id, etag: text, columns: ["id", "votes"], rows };
};
const refusal = (id: number) => ({
  id,
  etag: "no",
  error: { code: 0, message: "no", kind: "refused", reason: "not_member" },
});
const ended = (id: number, status: number, kind: string, message = "no") => ({
  type: "error",
  id,
  status,
  kind,
  message,
});
const failure = (status: number, kind: string, error = {}) =>
  Response.json({ errors: [{ message: "no", kind, ...error }] }, { status, headers: { "tidemark-failure": kind } });
const settled = () => new Promise((resolve) => setImmediate(resolve));

/** An app whose socket the test answers, and whose timers it drives. Each call leads to state 5. */
function scripted(context: TestContext, options: Partial<AppOptions> = {}) {
  context.mock.timers.enable({ apis: ["setTimeout"] });
  const sent: Record<string, unknown>[] = [];
  const requests: { url: string; headers: unknown }[] = [];
  const frames: string[] = [];
  let socket: EventTarget | undefined;
  class Socket extends EventTarget {
    constructor() {
      super();
      socket = this;
      queueMicrotask(() => this.dispatchEvent(new Event("open")));
    }
    send(text: string) {
      sent.push(JSON.parse(text));
    }
    close() {}
  }
  const fetch = async (url: string, { headers }: RequestInit) => {
    requests.push({ url, headers });
    return Response.json({ columns: [], rows: [] }, { headers: { "x-d1-bookmark": at(5) } });
  };
  const say = async (message: object) => {
    await settled();
    socket?.dispatchEvent(new MessageEvent("message", { data: JSON.stringify(message) }));
    await settled();
  };
  const pass = async (seconds: number) => {
    for (let second = 0; second < seconds; second++) {
      context.mock.timers.tick(1000);
      await say({ type: "pong" });
    }
  };
  const draw = ({ rows, error, isPrevious }: Snapshot<Item> & { isPrevious?: boolean }) => {
    const items = rows?.map(({ id, votes }) => id + votes) ?? ["blank"];
    frames.push([...items, isPrevious && "previous", error?.kind].filter(Boolean).join(" "));
  };
  const ofType = (type: string) => sent.filter((message) => message.type === type);
  const app = connectApp<Api>({
    url: "http://a.invalid",
    app: "a",
    token: () => "t",
    fetch,
    WebSocket: Socket,
    ...options,
  });
  return { app, say, pass, draw, frames, ofType, requests };
}

for (const [status, kind, message, waits] of [
  [400, "bad_request", "the query is slow; its definition needs an interval", [30, 60, 120]],
  [413, "too_large", "no", [30, 60]],
  [408, "deadline", "no", [1, 30, 60]],
] as const) {
  test(`a watch that ran and got ${status} waits longer each time, whatever else the page does`, async (context) => {
    const { app, say, pass, draw, frames, ofType } = scripted(context);
    app.watch("items", ONE, draw);
    for (const [index, wait] of waits.entries()) {
      await say(ended(index + 1, status, kind, message));
      await Promise.all([app.refresh(), app.call("vote", {})]);
      await pass(wait - 1);
      assert.equal(ofType("watch").length, index + 1);
      await pass(1);
      assert.equal(ofType("watch").length, index + 2);
    }
    await say(state(5, whole(waits.length + 1, "a0")));
    assert.equal(frames.at(-1), "a0");
  });
}

test("a call that is too slow is repeated once, also after a try without an answer", { timeout: 60_000 }, async () => {
  let [tries, losses] = [0, 0];
  const fetch = async () => {
    if (losses-- > 0) throw new TypeError("the connection broke");
    tries += 1;
    return failure(408, "deadline");
  };
  const app = connectApp<Api>({ url: "http://a.invalid", app: "a", token: () => "t", fetch });
  await assert.rejects(app.query("items", ONE), { kind: "deadline", outcome: "failed" });
  assert.equal(tries, 2);
  await assert.rejects(app.call("vote", {}), { kind: "deadline", outcome: "failed" });
  assert.equal(tries, 4);
  losses = 1;
  await assert.rejects(app.call("vote", {}), { kind: "deadline", outcome: "unknown" });
  assert.equal(tries, 6);
});

const addB = { optimistic: (local: LocalRows<Api>) => local.put("items", ONE, "id", { id: "b", votes: 0 }) };

test("with `every`, an optimistic row stays until a run has seen its write", async (context) => {
  const { app, say, pass, draw, frames, ofType } = scripted(context);
  app.watch("items", ONE, draw);
  await say(state(1, { ...whole(1, "a0"), bookmark: at(1) }));
  await app.call("vote", {}, addB);
  await say(state(5));
  await say(state(6, { ...whole(1, "a1"), bookmark: at(4) }));
  await say(state(6, { ...whole(1, "a1 b1"), bookmark: at(6) }));
  await pass(5);
  assert.deepEqual([frames, ofType("watch").length], [["a0", "a0 b0", "a1 b0", "a1 b1"], 1]);
});

test("with `every`, an optimistic row goes although its write changes no answer", async (context) => {
  const { app, say, pass, draw, frames, ofType } = scripted(context);
  app.watch("items", ONE, draw);
  await say(state(1, { ...whole(1, "a0"), bookmark: at(1) }));
  await app.call("vote", {}, addB);
  for (const seq of [5, 6]) {
    await say(state(seq));
    await pass(3);
  }
  const afters = ofType("watch").map(({ after }) => after);
  assert.deepEqual(afters, [undefined, at(5)]);
  await say(state(6, { ...whole(2, "a0"), bookmark: at(6) }));
  assert.deepEqual(frames, ["a0", "a0 b0", "a0"]);
});

test("a list keeps live rows until the next arguments have theirs, or are refused", async (context) => {
  const { app, say, pass, draw, frames, ofType } = scripted(context);
  const list = app.watchList("items", ONE, draw);
  await say(state(1, whole(1, "a0")));
  list.setArgs({ limit: 2 });
  await say(state(2, whole(1, "a1")));
  list.setArgs({ limit: 3 });
  await say(state(2, whole(2, "a1 b0")));
  await say(state(2, whole(3, "a1 b0 c0")));
  assert.deepEqual(frames.splice(0), ["a0", "a0 previous", "a1 previous", "a1 b0 c0"]);
  await pass(1);
  assert.equal(ofType("unwatch").length, 2);

  list.setArgs({ limit: 4 });
  await say(state(2, { id: 4, etag: "large", error: { code: 7907, message: "no" } }));
  await say(state(3, refusal(4)));
  assert.equal(app.reasonOf("items", app.snapshot("items", { limit: 4 }).error), "not_member");
  await say(state(4, whole(4, "d0")));
  assert.deepEqual(frames, ["a1 b0 c0 previous", "a1 b0 c0 previous too_large", "blank refused", "d0"]);
  list.close();
  await pass(1);
  assert.equal(ofType("unwatch").length, 4);
});

test("an optimistic change reads rows, counts once, and follows a list to its next page", async (context) => {
  const { app, say, draw, frames } = scripted(context);
  const all = () => true;
  const optimistic = (local: LocalRows<Api>) => {
    const votes = () => local.rows("items", all).find(({ id }) => id === "b")?.votes ?? 0;
    for (const more of [1, 2]) local.update("items", all, "id", { id: "b", votes: votes() + more });
    local.sort("items", all, (one, other) => other.votes - one.votes);
  };
  const list = app.watchList("items", { limit: 2 }, draw);
  await say(state(1, whole(1, "a4 b0")));
  const calls = [app.call("vote", {}, { optimistic }), app.call("vote", {}, { optimistic })];
  list.setArgs({ limit: 3 });
  await Promise.all(calls);
  await say(state(4, whole(2, "a4 b3 c0")));
  await say(state(5, whole(2, "b7 a4 c0")));
  assert.deepEqual(frames, ["a4 b0", "a4 b3", "b6 a4", "b6 a4 previous", "b6 a4 c0", "b7 a4 c0"]);
});

test("rows that an optimistic change has read are not shown to the next user", async (context) => {
  const tokenOf = (sub: string) => `e30.${btoa(JSON.stringify({ sub })).replaceAll("=", "")}.x`;
  let token = tokenOf("ada");
  const { app, say, draw, frames } = scripted(context, { token: () => token });
  app.watch("items", ONE, draw);
  await say(state(1, whole(1, "a0")));
  token = tokenOf("bob");
  const optimistic = (local: LocalRows<Api>) => {
    for (const row of local.rows("items", ONE)) local.put("items", ONE, "id", { ...row, votes: 1 });
  };
  await Promise.all([app.call("vote", {}, { optimistic }), app.call("vote", {}, addB)]);
  await say(state(2, whole(1, "c0")));
  assert.equal(frames.at(-1), "c0 b0");
});

test("a list's arguments may be changed in place, and rows of two queries are read once", async (context) => {
  const { app, say, draw, frames } = scripted(context);
  const args = { limit: 2, tags: ["x"] };
  const list = app.watchList("items", args, draw);
  await say(state(1, whole(1, "a0")));
  args.tags.push("y");
  list.setArgs(args);
  await say(state(1, whole(2, "a0 b0")));
  assert.deepEqual(frames, ["a0", "a0 previous", "a0 b0"]);
  const counts: number[] = [];
  const optimistic = (local: LocalRows<Api>) => {
    counts.push(local.rows("items", () => true).length, local.rows("items", ({ tags }) => tags?.length === 1).length);
  };
  await app.call("vote", {}, { optimistic });
  assert.deepEqual(counts, [2, 1]);
});

test("a visitor reads with requests that a cache can share, and keeps nothing of a user", async (context) => {
  let token: string | null = "t";
  const { app, say, pass, draw, frames, ofType, requests } = scripted(context, { visitors: true, token: () => token });
  const list = app.watchList("items", ONE, draw);
  await say(state(1, whole(1, "a0")));
  list.setArgs({ limit: 2 });
  token = null;
  await app.refresh();
  await say(state(2, whole(2, "p0")));
  app.watch("items", { limit: 3 }, () => {});
  await say(ended(3, 401, "unauthenticated"));
  await pass(20);
  assert.deepEqual(frames, ["a0", "a0 previous", "blank", "p0"]);
  assert.equal(app.snapshot("items", { limit: 3 }).error?.kind, "unauthenticated");
  assert.equal(ofType("watch").length, 5);

  await app.query("items", ONE);
  await assert.rejects(app.call("vote", {}), { kind: "unauthenticated", outcome: "failed" });
  const url = "http://a.invalid/tidemark/v1/apps/a/call/items?args=%7B%22limit%22%3A1%7D&visitor=true";
  assert.deepEqual(requests, [{ url, headers: {} }]);
  token = "t";
  await pass(10);
  const tokens = ofType("hello").map(({ token }) => token);
  assert.deepEqual([tokens, ofType("watch").length], [["t", undefined, "t"], 7]);
});

test("a failure's word has the type of its own statement's words", async (context) => {
  const { app } = scripted(context, { fetch: async () => failure(409, "sql", { kind: "conflict", reason: "voted" }) });
  const error = await app.call("vote", {}).catch((error: unknown) => error);
  assert.equal(app.reasonOf("vote", error) satisfies "voted" | undefined, "voted");
  assert.equal(app.reasonOf("items", error), undefined);
});

test("a new optimistic change is applied once, however many wait", async (context) => {
  const { app, say } = scripted(context, { token: () => "t", fetch: () => new Promise(() => {}) });
  app.watch("items", ONE, () => {});
  await say(state(1, whole(1, "a0 b0")));
  let comparisons = 0;
  const optimistic = (local: LocalRows<Api>) => local.sort("items", ONE, () => 0 * comparisons++);
  for (let call = 0; call < 100; call++) void app.call("vote", {}, { optimistic });
  assert.equal(comparisons, 100);
});

test("waiting changes do not each read all rows while their writes are confirmed", async (context) => {
  const COUNT = 60;
  const answers: (() => void)[] = [];
  const bookmark = (seq: number) => at(0).replace("-00000000-00000000-", `-00000000-${`${seq}`.padStart(8, "0")}-`);
  const fetch = async () => {
    const seq = await new Promise<number>((resolve) => answers.push(() => resolve(answers.length + 1)));
    return Response.json({ columns: [], rows: [] }, { headers: { "x-d1-bookmark": bookmark(seq) } });
  };
  const { app, say } = scripted(context, { fetch });
  app.watch("items", ONE, () => {});
  await say(state(1, whole(1, "a0")));
  let reads = 0;
  const counted = (id: string) => ({ toJSON: () => reads++ >= 0 && id }) as unknown as string;
  for (let call = 0; call < COUNT; call++) {
    const row = { id: counted(`n${call}`), votes: 0 };
    void app.call("vote", {}, { optimistic: (local) => local.put("items", ONE, "id", row) });
  }
  const rows = [["a", 0]];
  for (let call = 0; call < COUNT; call++) {
    await settled();
    answers[call]?.();
    rows.push([`n${call}`, 1]);
    await say({ ...state(0, { id: 1, etag: `${call}`, rows }), bookmark: bookmark(call + 2) });
    const votes = app.snapshot("items", ONE).rows?.map(({ votes }) => votes);
    assert.deepEqual([votes?.length, votes?.lastIndexOf(1)], [COUNT + 1, call + 1]);
  }
  assert.ok(reads < 2 * COUNT ** 2, `${reads} reads of a key`);
});

test("edits by different keys see each other", async (context) => {
  const { app, say, draw, frames } = scripted(context);
  app.watch("items", ONE, draw);
  await say(state(1, whole(1, "a0 b1 c1")));
  const optimistic = (local: LocalRows<Api>) => {
    local.remove("items", ONE, "votes", 1);
    local.put("items", ONE, "id", { id: "b", votes: 2 }, "start");
    local.put("items", ONE, "id", { id: "d", votes: 3 }, "start");
    local.update("items", ONE, "id", { id: "a", votes: 4 });
    local.put("items", ONE, "votes", { id: "e", votes: 4 });
    local.update("items", ONE, "id", { id: "e", votes: 5 });
  };
  await app.call("vote", {}, { optimistic });
  assert.deepEqual(frames, ["a0 b1 c1", "d3 b2 e5"]);
});

const EXPIRY = { type: "error", status: 401, kind: "unauthenticated", message: "The token has expired" };
const numbered = (jti: number) => `e30.${btoa(JSON.stringify({ sub: "ada", jti })).replaceAll("=", "")}.x`;

test("rows go while the source repeats an expired token, and return with a good one", async (context) => {
  let token = numbered(1);
  const { app, say, pass, draw, frames } = scripted(context, { token: () => token });
  app.watch("items", ONE, draw);
  await say(state(1, whole(1, "a0")));
  await say(EXPIRY);
  await pass(1);
  assert.equal(frames.at(-1), "blank unauthenticated");
  await say(EXPIRY);
  token = numbered(2);
  await pass(1);
  await say(state(2, whole(1, "a1")));
  assert.equal(frames.at(-1), "a1");
});

test("rows stay if the new token was on its way when the old one expired", async (context) => {
  let token = numbered(1);
  const { app, say, pass, draw, frames } = scripted(context, { token: () => token });
  app.watch("items", ONE, draw);
  await say(state(1, whole(1, "a0")));
  token = numbered(2);
  await app.refresh();
  await say(EXPIRY);
  await pass(1);
  await say(state(2, whole(1, "a1")));
  assert.deepEqual([...new Set(frames)], ["a0", "a1"]);
});

test("an argument that a node cannot take is refused by its name", async (context) => {
  const { app, requests } = scripted(context);
  for (const [limit, flaw] of [
    [Number.NaN, "is NaN"],
    [Number.POSITIVE_INFINITY, "is Infinity"],
    [{ ids: [2 ** 53] }, "has 9007199254740992, which a number may have rounded"],
    [2n ** 63n, "has an integer beyond 64 bits"],
    [{ deep: [-(2n ** 63n) - 1n] }, "has an integer beyond 64 bits"],
    ["😀".slice(0, 1), "has a lone surrogate"],
    [["😀".slice(1)], "has a lone surrogate"],
  ]) {
    const args = { limit } as typeof ONE;
    const error = { kind: "bad_request", outcome: "failed", message: RegExp(`^\\w+: the argument limit ${flaw}`) };
    await assert.rejects(app.call("vote", args), error);
    await assert.rejects(app.query("items", args), error);
    app.watch("items", args, () => {});
    await settled();
    await assert.rejects(Promise.reject(app.snapshot("items", args).error), error);
  }
  await app.call("vote", { text: "😀", range: [-(2n ** 63n), 2n ** 63n - 1n] });
  assert.equal(requests.length, 1);
});

test("a failed watch names its statement", async (context) => {
  const { app, say } = scripted(context);
  app.watch("items", ONE, () => {});
  await say(ended(1, 413, "too_large"));
  const { error } = app.snapshot("items", ONE);
  assert.deepEqual([error?.message, error?.kind], ["items: no", "too_large"]);
});
