// npm test -- TIDEMARK CHROMIUM PORT [PICTURES]: a browser in each region of `tidemark dev`. It takes four ports.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { context } from "esbuild";
import { chromium } from "playwright-core";

const [tidemark, executablePath, port, pictures] = process.argv.slice(2);
const MARKUP = `<img src=x onerror="alert(1)"> & '); DROP TABLE messages; --`;
const site = `http://127.0.0.1:${Number(port) + 3}`;
const primary = `http://127.0.0.1:${port}`;
const pageServer = await context({ entryPoints: ["src/page.ts"], bundle: true, format: "esm", outdir: "www" });
const data = await mkdtemp(`${tmpdir()}/chat-`);
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox", "--disable-gpu"] });
const children = [];
const faults = [];
const said = [];

const dev = (...words) => promisify(execFile)(tidemark, ["dev", ...words, "--data", data]);
const statusIs = (page, status) => page.waitForSelector(`#status.${status}`);
const picture = (page, name) => pictures && page.screenshot({ path: `${pictures}/chat-${name}.png` });
const cli = (...words) => promisify(execFile)(tidemark, words, { env: { ...process.env, TIDEMARK_URL: primary } });
const post = (path, body, headers) =>
  fetch(`${primary}/tidemark/v1/apps/chat/${path}`, { method: "POST", headers, body: JSON.stringify(body) });

/** Starts a program, and waits until it prints `ready`. */
async function start(program, words, ready) {
  const child = spawn(program, words, { stdio: ["ignore", "pipe", "inherit"] });
  children.push({ child, ended: once(child, "exit") });
  for await (const line of createInterface({ input: child.stdout })) if (line.includes(ready)) return;
  assert.fail(`${program} ended before it was ready`);
}

async function visit(region, offset, width, colorScheme) {
  const page = await browser.newPage({ viewport: { width, height: 640 }, colorScheme });
  page.setDefaultTimeout(60_000);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("websocket", (socket) => socket.url().includes(`:${Number(port) + offset}/`) || faults.push(socket.url()));
  await page.goto(`${site}/?region=${region}&port=${port}`);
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
    await page.locator("#rooms small", { hasText: said.at(-1).slice(0, 60) }).waitFor({ state: "attached" });
    assert.deepEqual(await texts.allTextContents(), said);
  }
}

async function onlyGoodMessagesAreStoredAndOnce() {
  const { token } = (await (await post("test-token", { sub: "<b>Guest</b>" })).json()).result;
  const headers = { authorization: `Bearer ${token}`, "tidemark-request-id": crypto.randomUUID() };
  const good = { nonce: "1", room: "lobby", region: "WEUR", text: "Sent twice, shown once." };
  const statuses = [];
  for (const change of [{ text: " " }, { text: "x".repeat(4001) }, { region: "?" }, { room: "?" }, {}, {}]) {
    statuses.push((await post("call/send", { ...good, ...change }, headers)).status);
  }
  assert.deepEqual(statuses, [403, 403, 403, 403, 200, 200]);
  said.push(good.text);
}

async function generatedFilesAreCurrent() {
  const { stderr } = await cli("statements", "check", "--types", `${data}/api.ts`);
  assert.doesNotMatch(stderr, /other statements/);
  assert.equal(await readFile("src/api.ts", "utf8"), await readFile(`${data}/api.ts`, "utf8"));
}

try {
  await generatedFilesAreCurrent();
  await start(tidemark, ["dev", "--apps-file", "apps.toml", "--port", port, "--data", data], "Ctrl-C");
  await cli("db", "create", "chat");
  await cli("migrations", "apply", "chat");
  await pageServer.serve({ servedir: "www", host: "127.0.0.1", port: Number(port) + 3 });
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

  await onlyGoodMessagesAreStoredAndOnce();
  await say(europe, MARKUP);
  await allShownOn(...pages);
  assert.equal(await asia.locator("img, bdi b, small b").count(), 0);
  await picture(europe, "dark");
  await assert.rejects(dev("stop", "OC"), /the regions are ENAM, WEUR, APAC/);
  assert.deepEqual(faults, []);
} finally {
  await Promise.all([browser.close(), pageServer.dispose()]);
  for (const { child } of children) child.kill("SIGKILL");
  await Promise.all(children.map(({ ended }) => ended));
  await rm(data, { recursive: true });
}
