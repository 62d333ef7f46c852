// npm test -- TIDEMARK CHROMIUM PORT [PICTURES]: a browser in each region of `tidemark dev`. It takes four ports.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

const [tidemark, executablePath, port, pictures] = process.argv.slice(2);
const MARKUP = `<img src=x onerror="alert(1)"> & '); DROP TABLE messages; --`;
const site = `http://127.0.0.1:${Number(port) + 3}`;
const data = await mkdtemp(`${tmpdir()}/chat-`);
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox", "--disable-gpu"] });
const children = [];
const faults = [];
const said = [];

const dev = (...words) => promisify(execFile)(tidemark, ["dev", ...words, "--data", data]);
const statusIs = (page, status) => page.waitForSelector(`#status.${status}`);
const picture = (page, name) => pictures && page.screenshot({ path: `${pictures}/chat-${name}.png` });
const post = (url, body, headers = { "content-type": "application/json" }) =>
  fetch(url, { method: "POST", headers, body: JSON.stringify(body) });

/** Starts a program, and waits until it prints `ready`. */
async function start(program, words, ready, env) {
  const child = spawn(program, words, { stdio: ["ignore", "pipe", "inherit"], env: { ...process.env, ...env } });
  children.push({ child, ended: once(child, "exit") });
  for await (const line of createInterface({ input: child.stdout })) if (line.includes(ready)) return;
  assert.fail(`${program} ended before it was ready`);
}

async function visit(region, offset, width, colorScheme) {
  const page = await browser.newPage({ viewport: { width, height: 640 }, colorScheme });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("websocket", (socket) => socket.url().includes(`:${Number(port) + offset}/`) || faults.push(socket.url()));
  await page.goto(`${site}/?region=${region}`);
  await statusIs(page, "live");
  return page;
}

async function say(page, text) {
  said.push(text);
  await page.fill("#text", text);
  await page.press("#text", "Enter");
}

/** Each page must show every message once, and in order. */
async function allShownOn(...pages) {
  for (const page of pages) {
    const texts = page.locator("#messages p");
    await texts.nth(said.length - 1).waitFor();
    assert.deepEqual(await texts.allTextContents(), said);
    assert.ok((await page.textContent("#rooms")).includes(said.at(-1).slice(0, 60)));
  }
}

async function tokensOpenOnlyTheirRoom() {
  const { url, database, tokens } = await (await post(`${site}/join`, { room: "music", region: "WEUR" })).json();
  const sql = "SELECT id, author, text, region, sent FROM messages WHERE room = ? ORDER BY id DESC LIMIT 100";
  for (const [room, status] of Object.entries({ music: 200, lobby: 403 })) {
    const query = new URLSearchParams({ sql, params: JSON.stringify([room]), token: tokens.messages });
    assert.equal((await fetch(`${url}/tidemark/v1/databases/${database}/query?${query}`)).status, status);
  }
  const write = (headers) => post(`${url}/d1/chat/query`, { sql: "DELETE FROM messages" }, headers);
  assert.equal((await write({ authorization: `Bearer ${tokens.messages}` })).status, 403);
  assert.equal((await write({})).status, 401);
}

async function serverStoresGoodMessagesOnce() {
  const good = { nonce: "1", room: "lobby", region: "WEUR", author: "<b>Guest</b>", text: "Sent twice, shown once." };
  const statuses = [];
  for (const change of [{ text: " " }, { text: "x".repeat(1001) }, { region: "?" }, { room: "?" }, {}, {}]) {
    statuses.push((await post(`${site}/send`, { ...good, ...change })).status);
  }
  assert.deepEqual(statuses, [400, 400, 400, 404, 200, 200]);
  said.push(good.text);
}

try {
  await start(tidemark, ["dev", "--tokens", "--allow-origin", site, "--port", port, "--data", data], "Ctrl-C");
  await start("node", ["dist/server.js"], site, { PORT: Number(port) + 3, DEV_PORT: port, DEV_DATA: data });
  const pages = await Promise.all([visit("ENAM", 0, 960), visit("WEUR", 1, 960, "dark"), visit("APAC", 2, 390)]);
  const [america, europe, asia] = pages;
  await say(europe, "Good morning from Europe!");
  await allShownOn(...pages);

  await dev("stop", "APAC");
  await statusIs(asia, "offline");
  await say(america, "Asia's node is down. They will get this when it is back.");
  await allShownOn(america, europe);
  await picture(asia, "offline");
  await dev("start", "APAC");
  await statusIs(asia, "live");
  await allShownOn(asia);
  await say(asia, "We are back, and have missed nothing.");
  await allShownOn(...pages);
  await picture(america, "light");

  await tokensOpenOnlyTheirRoom();
  await serverStoresGoodMessagesOnce();
  await say(europe, MARKUP);
  await allShownOn(...pages);
  assert.equal(await asia.locator("img, bdi b, small b").count(), 0);
  await picture(europe, "dark");
  await assert.rejects(dev("stop", "OC"), /the regions are ENAM, WEUR, APAC/);
  assert.deepEqual(faults, []);
} finally {
  await browser.close();
  for (const { child } of children) child.kill("SIGKILL");
  await Promise.all(children.map(({ ended }) => ended));
  await rm(data, { recursive: true });
}
