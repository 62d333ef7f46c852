// npm test -- TIDEMARK PORT: customers from signing up to being erased, with `tidemark dev`. It takes four ports.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { cp, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";

const [program, port] = process.argv.slice(2);
const site = `http://127.0.0.1:${Number(port) + 3}`;
const cwd = await mkdtemp(`${tmpdir()}/tenants-`);
const env = { PATH: process.env.PATH, TIDEMARK_CONNECTION_FILE: "" };
const children = [];

const run = async (file, words) => (await promisify(execFile)(file, words, { cwd, env })).stdout.trim();
const tidemark = (line) => run(program, line.split(" "));
const manage = (...words) => run(process.execPath, [resolve("dist/manage.js"), ...words]);
const thisMonth = () => new Date().toISOString().slice(0, 7);

/** Starts a program, and waits until it prints `ready`. */
async function start(file, words, ready, variables) {
  const child = spawn(file, words, { stdio: ["ignore", "pipe", "inherit"], cwd, env: { ...env, ...variables } });
  children.push({ child, ended: once(child, "exit") });
  for await (const line of createInterface({ input: child.stdout })) if (line.includes(ready)) return;
  assert.fail(`${file} ended before it was ready`);
}

async function ask(status, path, key, body) {
  const headers = { authorization: `Bearer ${key}` };
  const response = await fetch(site + path, { method: body === undefined ? "GET" : "POST", headers, body });
  const answer = await response.json();
  assert.equal(response.status, status, JSON.stringify(answer));
  return answer;
}

const signUp = async (name) => (await ask(200, "/customers", "", name)).key;
const notes = (key) => ask(200, "/notes", key);
const texts = async (key) => (await notes(key)).map(({ text }) => text);

try {
  const firstMonth = thisMonth();
  await cp("migrations", `${cwd}/migrations`, { recursive: true });
  await start(program, ["dev", "--tokens", "--port", port], "Ctrl-C");
  env.TIDEMARK_URL = `http://127.0.0.1:${port}`;
  env.TIDEMARK_TOKEN = (await readFile(`${cwd}/tidemark-dev/token`, "utf8")).trim();
  await tidemark("db create template");
  await tidemark("migrations apply template");
  const token = (rights) => tidemark(`token create --key tidemark-dev/token.key --name notes ${rights}`);
  await start(process.execPath, [resolve("dist/server.js")], site, {
    PORT: Number(port) + 3,
    TIDEMARK_TOKEN: await token("--administer tenant-* --read template"),
    QUERY_TOKEN: await token("--write tenant-*"),
    KEY_SECRET: randomUUID(),
  });

  // Each customer begins with the template's rows, and reaches only their own database.
  const [bakery, florist] = [await signUp("bakery"), await signUp("florist")];
  await ask(409, "/customers", "", "bakery");
  await ask(400, "/customers", "", "../template");
  await ask(200, "/notes", bakery, "Order flour.");
  await ask(400, "/notes", bakery, "x".repeat(8193));
  assert.deepEqual([await texts(bakery), await texts(florist)], [["Order flour.", "Welcome!"], ["Welcome!"]]);
  for (const key of ["", "template", `${bakery.split(".")[0]}.${florist.split(".")[1]}`]) await ask(401, "/notes", key);

  // A migration reaches the present customers and the later ones.
  await writeFile(`${cwd}/migrations/9999_checked.sql`, "ALTER TABLE notes ADD COLUMN is_checked INTEGER DEFAULT 0;");
  await tidemark("migrations apply tenant-* --template template");
  for (const key of [bakery, florist, await signUp("garage")]) assert.equal((await notes(key))[0].is_checked, 0);
  assert.equal(await manage("list"), "bakery\nflorist\ngarage");

  // The bill has only customers, and counts the one note that was written.
  await tidemark("usage collect");
  const bills = await Promise.all([...new Set([firstMonth, thisMonth()])].map((month) => manage("bill", month)));
  const lines = bills.flatMap((bill) => bill.match(/.+/g) ?? []).map((line) => JSON.parse(line));
  const total = (name, column) => lines.reduce((sum, line) => sum + (line.name === name ? line[column] : 0), 0);
  assert.deepEqual(
    new Set(lines.map(({ name }) => name)),
    new Set(["tenant-bakery", "tenant-florist", "tenant-garage"]),
  );
  assert.equal(total("tenant-bakery", "rows_written") - total("tenant-florist", "rows_written"), 1);
  assert.ok(total("tenant-bakery", "cents") > 0);

  // A suspended customer can still read, and the others notice nothing.
  await manage("suspend", "bakery");
  await ask(403, "/notes", bakery, "Pay the bill.");
  assert.deepEqual(await texts(bakery), ["Order flour.", "Welcome!"]);
  await ask(200, "/notes", florist, "Water the roses.");
  await manage("resume", "bakery");
  await ask(200, "/notes", bakery, "The bill is paid.");

  // An erased customer cannot be brought back, and their key does not open the next database of that name.
  assert.match(await manage("erase", "bakery"), /^tenant-bakery \(.+\) is erased\.$/);
  await assert.rejects(tidemark("db undelete tenant-bakery"), /erased/);
  assert.deepEqual(await texts(await signUp("bakery")), ["Welcome!"]);
  await ask(403, "/notes", bakery);
  assert.deepEqual(await texts(florist), ["Water the roses.", "Welcome!"]);
} finally {
  for (const { child } of children) child.kill("SIGKILL");
  await Promise.all(children.map(({ ended }) => ended));
  await rm(cwd, { recursive: true });
}
