// Cancels calls of `tidemark mcp`, and looks at every line that it sends. Arguments: the program, and a node's URL.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createServer, request } from "node:http";
import { createInterface } from "node:readline";

const [program, url] = process.argv.slice(2);
await fetch(`${url}/client/v4/accounts/any/d1/database`, { method: "POST", body: '{"name":"shop"}' });

// This proxy lets the test act while a request is on its way.
let onRequest = async () => {};
const proxy = createServer(async (from, back) => {
  await onRequest(from, back);
  const to = request(url + from.url, { method: from.method, headers: from.headers }, (answer) => answer.pipe(back.writeHead(answer.statusCode, answer.headers)));
  from.pipe(to).on("error", () => back.destroy());
  back.on("close", () => to.destroy());
});
await once(proxy.listen(0, "127.0.0.1"), "listening");

const server = spawn(program, ["mcp", "--url", `http://127.0.0.1:${proxy.address().port}`, "--deadline", "2m"], { stdio: ["pipe", "pipe", "inherit"] });
const lines = createInterface(server.stdout)[Symbol.asyncIterator]();
const send = (...messages) => server.stdin.write(messages.map((it) => `${JSON.stringify(it)}\n`).join(""));
const call = (id, name, args) => ({ jsonrpc: "2.0", id, method: "tools/call", params: { name, arguments: { database: "shop", ...args } } });
const cancel = (requestId) => ({ jsonrpc: "2.0", method: "notifications/cancelled", params: { requestId } });
const ping = { jsonrpc: "2.0", id: "ping", method: "ping" };

/** Sends a request, whose reply must be the next line. */
async function ask(message) {
  send(message);
  const reply = JSON.parse((await lines.next()).value);
  assert.ok(reply.id === message.id && reply.result && !reply.result.isError, JSON.stringify(reply));
}

// More calls than may run at once.
const endless = { sql: "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT count(*) FROM n" };
const [ids, closed, running] = [[...Array(20).keys()], [], Promise.withResolvers()];
onRequest = async (from, back) => from.method === "POST" && closed.push(once(back, "close")) === 8 && running.resolve();
send(...ids.map((id) => call(id, "query", endless)));
await running.promise;
onRequest = async () => {};
await ask(ping);
await ask({ ...ping, method: "tools/list" });
send(...ids.map(cancel), cancel("unknown"));
await Promise.all(closed);
await ask(call(0, "query", { sql: "SELECT 1" }));

// A cancellation that arrives with its call, and one of a call that waits in a batch.
send(call("at once", "query", endless), cancel("at once"));
send([call("a", "query", endless), call("b", "query", endless), ping], cancel("b"), cancel("a"));
assert.deepEqual(JSON.parse((await lines.next()).value), [{ jsonrpc: "2.0", id: "ping", result: {} }]);

// A branch that the node makes in spite of its cancellation is the agent's.
const cancelled = Promise.withResolvers();
onRequest = async (from) => {
  if (!from.url.endsWith("/branch")) return;
  onRequest = async () => {};
  send(cancel("branch"));
  await ask(ping).then(cancelled.resolve, cancelled.reject);
};
send(call("branch", "branch", { label: "a" }));
await cancelled.promise;
await ask(call(1, "branch", { label: "b" }));
await ask(call(2, "delete_branch", { database: "shop-agent--a" }));

server.stdin.end();
assert.deepEqual(await lines.next(), { done: true, value: undefined });
proxy.close().closeAllConnections();
