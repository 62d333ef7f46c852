// node test/guards.mjs URL PROGRAM OWNER READER [PICTURES]: what keeps a user from slips, with a token for all and one that reads.

import assert from "node:assert/strict";
import { runSql, visit } from "./browser.mjs";
import { cells, confirm, createDatabase, openPage, openTable, reads, rowIs, shows } from "./steps.mjs";

const [url, program, owner, reader, pictures] = process.argv.slice(2);
const SCHEMA = `CREATE TABLE rooms (id INTEGER PRIMARY KEY, name TEXT, state TEXT CHECK (state IN ('free', 'taken', 'shut')));
CREATE VIRTUAL TABLE search USING fts5(name);
CREATE TRIGGER renamed AFTER UPDATE OF name ON rooms BEGIN DELETE FROM search; INSERT INTO search VALUES (new.name); END;
CREATE TABLE vectors (v F32_BLOB(2));
CREATE INDEX near ON vectors (libsql_vector_idx(v));
INSERT INTO rooms VALUES (1, 'a', 'free'), (2, 'b', 'free'), (3, 'c', 'free')`;

const holding = (token) => (page) => page.addInitScript((it) => sessionStorage.setItem("tidemark-token", it), token);
const look = (page, name) => pictures && page.screenshot({ path: `${pictures}/guards-${name}.png` });

await visit(url, { program, prepare: holding(owner) }, async (page) => {
  await createDatabase(page, "inn");
  await openPage(page, "query");
  await runSql(page, SCHEMA);
  await shows(page, "#answer", "3 rows changed");
  assert.equal(await page.locator("#results .result").count(), 6);

  // Enter declines a write to all rows. The count leaves out the search index.
  await runSql(page, "DELETE FROM rooms");
  await shows(page, "#confirm-text:visible", "DELETE FROM rooms");
  await look(page, "question");
  await page.keyboard.press("Enter");
  await page.waitForSelector("#confirm-dialog", { state: "hidden" });
  await runSql(page, "UPDATE rooms SET name = upper(name)");
  await shows(page, "#confirm-text:visible", "UPDATE rooms");
  await confirm(page);
  await shows(page, "#results", "3 rows changed. The rows of triggers");
  await runSql(page, "UPDATE rooms SET name = 'Attic' WHERE id = 1");
  await shows(page, "#answer", "1 row changed");

  // Shadow tables are folded away.
  await reads(page, "#table-names", "roomssearchvirtualvectors");
  assert(await page.getByTitle("search_data").isHidden());
  await page.click("#shadow-count");
  await openTable(page, "near_shadow");
  await openTable(page, "search_data");

  // A CHECK's choices, by mouse and by keys.
  await openTable(page, "rooms");
  await page.dblclick(cells(1, 3));
  await reads(page, ".cell-editor .choices button", "free\ntaken\nshut");
  await look(page, "choices");
  await page.click('.cell-editor .choices :text("shut")');
  await page.dblclick(cells(2, 3));
  await page.keyboard.press("ArrowDown");
  await page.keyboard.press("Enter");
  await page.click("#unsaved-save");
  await page.waitForSelector("#unsaved", { state: "hidden" });
  await rowIs(page, 1, 1, "Attic", "shut");
  await rowIs(page, 2, 2, "B", "taken");
  await page.click("#row-add");
  await page.click('#row-fields .choices :text("taken")');
  await shows(page, "#row-sql", "VALUES ('taken')");
  await look(page, "form");
  await page.click("#row-close");

  // The slow queries have failures, and say what they lack.
  await openPage(page, "query");
  await runSql(page, "SELECT id FROM rooms WHERE state = 'free' LIMIT 7");
  await shows(page, "#results th", "id");
  await runSql(page, "UPDATE rooms SET state = 'flooded' WHERE id = 1");
  await shows(page, "#answer", "CHECK constraint failed");
  await page.route("**/slow-queries*", async (route) => {
    const json = await (await route.fetch()).json();
    Object.assign(json.result, { complete: false, missing: ["node ff in APAC is missing: no answer"] });
    await route.fulfill({ json });
  });
  await openPage(page, "slow");
  await shows(page, "#slow-missing", "incomplete: node ff in APAC is missing");
  await page.selectOption("#slow-order", "failures");
  await shows(page, "#slow-queries tbody tr:first-child", "UPDATE rooms SET state");
  await reads(page, "#slow-queries tbody tr:first-child td:nth-child(4)", "1");
  await look(page, "slow");
});

await visit(url, { program, prepare: holding(reader), hash: "#/db/inn/tables/rooms" }, async (page) => {
  const offersNoWrite = async () => {
    const labels = await page.locator("button:visible:not(.sql)").allInnerTexts();
    const writes = labels.filter((it) =>
      /^(Add|Create|Delete|Drop|Edit|Import|Restore|Save|Und|Write)/.test(it.trim()),
    );
    assert.deepEqual(writes, [], page.url());
  };
  await reads(page, "#rows-hint", "Your token may only read.");
  await rowIs(page, 1, 1, "Attic", "shut");
  await page.dblclick(cells(1, 3));
  await shows(page, "#rows-notice", "may only read");
  assert.equal(await page.locator(".cell-editor, .grid input").count(), 0);
  assert(await page.isVisible("#table-export"));
  await offersNoWrite();
  await page.press(".grid", "Shift+Enter");
  await page.waitForSelector("#row-dialog[open]");
  await offersNoWrite();
  await page.click("#row-close");
  await page.click("#tab-schema");
  await page.waitForSelector("#table-query");
  await offersNoWrite();
  await openPage(page, "history");
  await page.click("#timeline a");
  await page.waitForSelector("#comparison");
  await offersNoWrite();
  for (const [name, sign] of [
    ["slow", ".suggestion"],
    ["stale", "#stale-title"],
    ["databases", "#all-rows tr"],
  ]) {
    await openPage(page, name);
    await page.waitForSelector(sign);
    await offersNoWrite();
  }
  await look(page, "reader");
});

// A mistake is reverted from the history, and a later value is kept.
await visit(url, { program, prepare: holding(owner) }, async (page) => {
  await createDatabase(page, "till");
  await openPage(page, "query");
  for (const [sql, answer] of [
    ["CREATE TABLE t (id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES (1, 10), (2, 20), (3, 30)", "3 rows changed"],
    ["UPDATE t SET v = 0 WHERE id < 3", "2 rows changed"],
    ["UPDATE t SET v = 25 WHERE id = 2", "1 row changed"],
  ]) {
    await runSql(page, sql);
    await shows(page, "#answer", answer);
  }
  await openPage(page, "history");
  await page.click('#timeline a:has-text("updated 2 rows")');
  await page.click("#revert-preview");
  await shows(page, "#revert-tables", "it is 25, and was 20");
  assert(await page.isHidden("#revert-do"));
  await page.selectOption("#revert-conflicts", "keep");
  await page.click("#revert-preview");
  await page.waitForSelector("#revert-do");
  await look(page, "revert");
  await page.click("#revert-do");
  await confirm(page);
  await shows(page, "#revert-tables", "has committed, and left 1 conflict");
  await openTable(page, "t");
  await rowIs(page, 1, 1, 10);
  await rowIs(page, 2, 2, 25);
});
