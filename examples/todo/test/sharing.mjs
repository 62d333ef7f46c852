// npm test -- TIDEMARK CHROMIUM PORT: two users in two regions of `tidemark dev` share a list. It takes four ports.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { readFile, writeFile } from "node:fs/promises";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { context } from "esbuild";
import { chromium } from "playwright-core";

const [program, executablePath, port] = process.argv.slice(2);
const node = (offset) => `http://127.0.0.1:${Number(port) + offset}`;
const run = (command, words) => promisify(execFile)(command, words, { env: { ...process.env, TIDEMARK_URL: node(0) } });
const tidemark = (line) => run(program, line.split(" "));
const browser = await chromium.launch({ executablePath, args: ["--no-sandbox", "--disable-gpu"] });
const dev = spawn(program, ["dev", "--apps-file", "apps.toml", "--port", port], {
  stdio: ["ignore", "pipe", "inherit"],
});
const ended = once(dev, "exit");
// The client's sources are outside this folder. The alias lets them find React here.
const site = await context({ entryPoints: ["app.tsx"], bundle: true, outdir: "www", alias: { react: "react" } });
const faults = [];

/** Runs in the page: keeps the titles of each list after every change of the document. */
function recordFrames() {
  const titles = (list) => [list.id, [...list.querySelectorAll("label")].map((it) => it.textContent)];
  window.shown = [];
  const record = () => window.shown.push(Object.fromEntries([...document.querySelectorAll("section")].map(titles)));
  new MutationObserver(record).observe(document, { subtree: true, childList: true, characterData: true });
}

async function visit(user, offset) {
  const page = await browser.newPage();
  page.setDefaultTimeout(60_000);
  page.sockets = [];
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => faults.push(dialog.message()) && dialog.dismiss());
  page.on("websocket", (socket) => {
    const sent = [];
    page.sockets.push(sent);
    socket.on("framesent", ({ payload }) => sent.push(JSON.parse(payload).type));
  });
  await page.addInitScript(recordFrames);
  await page.goto(`${node(3)}/?user=${user}&url=${node(offset)}`);
  await page.waitForSelector(`#${user}.live`);
  return page;
}

async function enter(page, selector, text) {
  await page.fill(selector, text);
  await page.press(selector, "Enter");
}

const add = (page, list, title) => enter(page, `#${list} [placeholder=Add]`, title);
const shows = (page, title, state) => page.locator("label", { hasText: title }).waitFor({ state });

/** No frame may double a row, lose one of a list that stays, or have a title that `isAllowed` refuses. */
async function checkFrames(page, isAllowed) {
  const frames = await page.evaluate(() => window.shown);
  assert.ok(frames.length > 3);
  for (const [at, frame] of frames.entries()) {
    for (const [list, titles] of Object.entries(frame)) {
      assert.equal(new Set(titles).size, titles.length, `doubled: ${titles}`);
      const lost = (frames[at - 1]?.[list] ?? []).filter((it) => !titles.includes(it) && it !== "draft");
      assert.deepEqual(lost, [], `lost in frame ${at}`);
      assert.ok(titles.every(isAllowed), `a stranger's: ${titles}`);
    }
  }
}

try {
  for await (const line of createInterface({ input: dev.stdout })) if (line.includes("Ctrl-C")) break;
  await tidemark("db create todo");
  await tidemark("migrations new statements --statements statements.sql");
  await tidemark("migrations apply todo");
  assert.equal((await tidemark("statements check --types api.ts")).stderr, "");
  await run("node", ["node_modules/.bin/tsc"]);
  await site.serve({ servedir: "www", host: "127.0.0.1", port: Number(port) + 3 });

  const [ada, bob, eve] = await Promise.all([visit("ada", 1), visit("bob", 2), visit("eve", 2)]);
  await add(eve, "eve", "eve's own");
  await add(bob, "bob", "bob's own");
  await add(ada, "ada", "draft");
  await enter(ada, "[placeholder^=Share]", "bob");
  await shows(bob, "draft");
  for (let round = 0; round < 5; round += 1) {
    await Promise.all([add(ada, "ada", `from ada ${round}.`), add(bob, "ada", `from bob ${round}.`)]);
  }
  await Promise.all([shows(ada, "from bob 4."), shows(bob, "from ada 4.")]);

  await tidemark("dev stop APAC");
  await bob.waitForSelector("#ada.offline");
  await add(ada, "ada", "while away");
  const statements = await readFile("statements.sql", "utf8");
  await writeFile(
    "statements.sql",
    statements.replace("WHERE owner = :owner", "WHERE title <> 'draft' AND owner = :owner"),
  );
  await tidemark("migrations new drafts --statements statements.sql");
  await tidemark("migrations apply todo");
  await shows(ada, "draft", "detached");
  await tidemark("dev start APAC");
  await Promise.all([shows(bob, "while away"), shows(bob, "draft", "detached")]);
  await bob.locator("label", { hasText: "while away" }).locator("input").click();
  await ada.waitForSelector("input:checked");

  // Tokens live ten seconds, so two renewals outlast the first one.
  const renewals = () => ada.sockets.flat().filter((type) => type === "token").length;
  const wanted = renewals() + 2;
  while (renewals() < wanted) await ada.waitForTimeout(200);
  await enter(ada, "[placeholder^=Stop]", "bob");
  await bob.waitForSelector("#ada", { state: "detached" });
  await add(ada, "ada", "after unsharing");
  await add(bob, "bob", "bob's last");
  await Promise.all([shows(ada, "after unsharing"), shows(bob, "bob's last")]);

  await checkFrames(ada, (title) => !title.includes("'s"));
  await checkFrames(bob, (title) => title !== "eve's own" && title !== "after unsharing");
  await checkFrames(eve, (title) => title === "eve's own");
  assert.equal(ada.sockets.length, 1, "a renewal or the migration has ended the socket");
  assert.deepEqual(faults, []);
} finally {
  await Promise.all([browser.close(), site.dispose()]);
  dev.kill("SIGKILL");
  await ended;
}
