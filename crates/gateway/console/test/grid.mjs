// node test/grid.mjs URL PROGRAM: the grid, with a million rows and with awkward tables, under a proxy's path prefix.

import assert from "node:assert/strict";
import { visit } from "./browser.mjs";
import {
  addFilter,
  cells,
  createDatabase,
  elsewhere,
  numbers,
  openTable,
  reads,
  rowIs,
  saved,
  shows,
} from "./steps.mjs";

const [url, program] = process.argv.slice(2);
const PREFIX = "/some/prefix";
const ODD = 'a/b? "c" <i>#%';
const MAX = "9223372036854775807";
const sql = (text) => elsewhere(url, "grid", text);
const holds = async (query, ...rows) => assert.deepEqual(await sql(query), rows);
const direct = (route) => ({ url: route.request().url().replace(PREFIX, "") });

const TABLES = `
  CREATE TABLE million (id INTEGER PRIMARY KEY, rest INT);
  ${numbers(1000)} INSERT INTO million (rest) SELECT nullif(b.i % 2, 0) FROM n AS a, n AS b;
  CREATE TABLE kinds (id INTEGER PRIMARY KEY, t TEXT DEFAULT 'new', r REAL, b BLOB, size AS (length(t)));
  INSERT INTO kinds VALUES (1, NULL, 0.1 + 0.2, x'00'), (2, '', 1.2345678901234567e18, NULL),
    (3, printf('%.50000c', 'x'), 9e999, zeroblob(2000000)), (4, 'a' || char(0) || 'b', 1, 'text');
  CREATE TABLE "a/b? ""c"" <i>#%" ("k.?" BLOB, n INT, cell TEXT, PRIMARY KEY (n, "k.?")) WITHOUT ROWID;
  INSERT INTO "a/b? ""c"" <i>#%" VALUES (x'01', ${MAX} - 1, 'b'), (x'01', ${MAX}, 'c'), (x'02', ${MAX}, 'a');
  CREATE TABLE twins (rowid TEXT, n, k, FOREIGN KEY (N, K) REFERENCES "A/B? ""c"" <i>#%");
  INSERT INTO twins VALUES ('same', ${MAX}, x'01'), ('same', ${MAX}, x'01'), ('same', NULL, x'01');
  CREATE VIRTUAL TABLE notes USING fts5(body); INSERT INTO notes VALUES ('ebb');
  CREATE TABLE keyless (name, state); INSERT INTO keyless VALUES ('a', 'new'), ('b', 'new'), ('c', 'new');
  CREATE TABLE people (id INTEGER PRIMARY KEY, name TEXT, zip);
  INSERT INTO people VALUES (1, 'Émile (x)', 1), (2, NULL, x'ff00'), (3, 'émile x', 3);
  CREATE TABLE posts (id INTEGER PRIMARY KEY, author REFERENCES People ON DELETE CASCADE);
  CREATE TABLE replies (post REFERENCES posts ON DELETE CASCADE);
  CREATE VIEW texts AS SELECT id, t FROM kinds`;

async function keys(page, ...pressed) {
  for (const key of pressed) await page.keyboard.press(key);
}

async function edit(page, row, column, value) {
  await page.dblclick(cells(row, column));
  await page.fill(".cell-editor textarea", value);
  await keys(page, "Enter");
}

async function save(page) {
  await page.click("#unsaved-save");
  await page.waitForSelector("#unsaved", { state: "hidden" });
  await page.waitForSelector(".grid:focus");
}

async function refused(page, words) {
  await page.click("#unsaved-save");
  await shows(page, "#rows-notice", words);
}

/** Has `answer` handle the next request that saves. Only those have an id. */
function onNextSave(page, answer) {
  const answers = [answer];
  return page.route("**/raw", (route) => {
    const next = route.request().headers()["tidemark-request-id"] && answers.pop();
    return next ? next(route) : route.fallback();
  });
}

async function jump(page, row) {
  await page.fill("#jump-row", String(row));
  await keys(page, "Enter");
}

async function scrollsThroughAMillionRows(page) {
  await page.goto(`${url}${PREFIX}/#/db/grid/tables/million`);
  await shows(page, "#page", "of 1,000,000");
  const isInSight = async (row) => {
    const [cell, grid] = await Promise.all([cells(row, 1), ".grid"].map((part) => page.locator(part).boundingBox()));
    return cell.y > grid.y && cell.y + cell.height <= Math.min(grid.y + grid.height, 900);
  };
  assert(await isInSight(20));
  await page.$eval(".grid", (grid) => grid.scrollTo(0, grid.scrollHeight));
  await rowIs(page, 1e6, 1e6, "NULL");
  assert(await isInSight(1e6));
  assert((await page.locator('.grid [role="row"]').count()) < 60);

  // The wheel moves as far as in a short table, and a reload keeps the place.
  await jump(page, 654_321);
  await page.hover(".grid");
  await page.mouse.wheel(0, 90);
  await page.waitForURL(/row=654324$/);
  await page.reload();
  await shows(page, "#page", "Rows 654,324 to");
  await rowIs(page, 654_324, 654_324, "NULL");

  // Blocks join in both directions, among equal values and where the NULLs end.
  await addFilter(page, "id", "is less than", "50001");
  for (const direction of ["ASC", "DESC"]) {
    await page.click('[title="Sort by rest"]');
    await page.waitForSelector(`[aria-sort^="${direction}" i]`);
    await shows(page, "#page", "of 50,000");
    const rows = await sql(
      `SELECT id, ifnull(rest, 'NULL') FROM million WHERE id < 50001 ORDER BY rest ${direction}, id ${direction}`,
    );
    for (const row of [201, 50_000, 49_800, 25_150, 25_000, 24_800]) {
      await jump(page, row);
      await rowIs(page, row, ...rows[row - 1]);
    }
  }
}

async function keepsEveryValueExact(page) {
  await openTable(page, "kinds");
  await rowIs(page, 1, 1, "NULL", 0.1 + 0.2, "x'00'", "NULL");
  // An untouched field leaves NULL as it is. Then NULL and the empty text change places, by the keyboard alone.
  await page.focus(".grid");
  await keys(page, "ControlOrMeta+Home", "ArrowRight", "Enter", "Enter", "x", "Escape");
  assert(await page.isHidden("#unsaved"));
  await keys(page, "x", "Backspace", "Enter", "ArrowDown", "Delete", "End", "Enter");
  await shows(page, "#rows-notice", "size is generated");
  await edit(page, 1, 3, "1,5");
  await shows(page, "#rows-notice", '"1,5" is not one');
  await keys(page, "Escape", "7", "Tab");
  await edit(page, 2, 3, "4e-7");
  await edit(page, 1, 4, "x'00ff'");
  await edit(page, 4, 1, MAX);
  await save(page);
  await holds("SELECT t, r, quote(b) FROM kinds WHERE id < 3", ["", 7, "X'00FF'"], [null, 4e-7, "NULL"]);
  await rowIs(page, 4, MAX, "a␀b", 1, "text", 1);

  // A long text is edited whole, although the grid has only its start.
  await page.dblclick(cells(3, 2));
  assert.equal((await saved(page.getByLabel("Download b")))[1].length, 2_000_000);
  await page.focus('#row-fields [aria-label="t"]');
  await keys(page, "y");
  await page.click("#row-run");
  await reads(page, cells(3, 5), "50001");

  for (const row of [3, 4]) await page.getByLabel(`Select row ${row}`).click();
  await page.click("#rows-delete");
  await save(page);
  await page.click("#row-add");
  await page.click("#row-run");
  await rowIs(page, 3, 3, "new", "NULL", "NULL", 3);
}

async function savesAllOrNothing(page) {
  await edit(page, 1, 2, "first");
  await edit(page, 3, 2, "mine");
  await sql("UPDATE kinds SET t = 'theirs' WHERE id = 3; UPDATE kinds SET r = 8 WHERE id = 1");
  await refused(page, "changed the row with id = 3; t is now 'theirs'");
  await holds("SELECT t FROM kinds", [""], [null], ["theirs"]);

  // The edits outlast a visit to a view, and a token that may not write.
  await openTable(page, "texts");
  await page.dblclick(cells(1, 2));
  await reads(page, "#rows-notice", "A view is read-only.");
  await page.goBack();
  await reads(page, cells(3, 2), "mine");
  const json = { success: false, errors: [{ message: "the token lacks the right to write" }] };
  await onNextSave(page, (route) => route.fulfill({ status: 403, json }));
  await refused(page, "Nothing was saved: the token lacks");

  // The answer is lost. The second attempt does not take the first for somebody else's change.
  const lose = async (route) => {
    await route.fetch(direct(route));
    await route.fulfill({ status: 502, body: "Bad Gateway" });
  };
  await onNextSave(page, lose);
  await refused(page, "may have been saved");
  await save(page);
  await holds("SELECT t, r FROM kinds WHERE id <> 2", ["first", 8], ["mine", null]);

  // After a long sleep the cluster may have forgotten the first attempt, so there is no second.
  await edit(page, 2, 2, "asleep");
  await onNextSave(page, (route) => route.fulfill({ status: 502, body: "Bad Gateway" }));
  await refused(page, "Save again now");
  await page.evaluate(() => {
    const now = Date.now;
    Date.now = Object.assign(() => now() + 3_600_000, { real: now });
  });
  await refused(page, "too late to save them again");
  await page.evaluate(() => {
    Date.now = Date.now.real;
  });
  await holds("SELECT count(*) FROM kinds WHERE t = 'asleep'", [0]);

  await edit(page, 2, 2, "late");
  await sql("DELETE FROM kinds WHERE id = 2");
  await refused(page, "deleted the row with id = 2");
}

async function discardsOnlyEditsThatLostTheirPlace(page) {
  await openTable(page, "keyless");
  await edit(page, 2, 2, "paid");
  await sql("DELETE FROM keyless WHERE name = 'a'");
  await sql("VACUUM");
  await refused(page, "may be another one now");
  assert(await page.isHidden("#unsaved"));

  await openTable(page, "people");
  await edit(page, 1, 3, "9");
  await edit(page, 3, 2, "Émile x");
  await sql("ALTER TABLE people RENAME zip TO code");
  await page.click("#rows-refresh");
  await page.waitForSelector('[title="Sort by code"]');
  await refused(page, "no longer has zip");
  await save(page);
  await holds("SELECT name, code FROM people WHERE id <> 2", ["Émile (x)", 1], ["Émile x", 3]);
}

async function searchesAnyCaseAndWarnsOfCascades(page) {
  await page.fill("#row-search", "éMILE (");
  await page.press("#row-search", "Enter");
  await reads(page, "#page", "Rows 1 to 1 of 1");
  await page.getByLabel("Select row 1").click();
  await page.click("#rows-delete");
  await shows(page, "#unsaved-count", "dependent rows in posts, replies.");
  await save(page);
  await holds("SELECT id FROM people", [2], [3]);
}

async function findsRowsByAnyKey(page) {
  await openTable(page, "twins");
  await edit(page, 2, 1, "007");
  await save(page);
  await holds("SELECT rowid FROM twins", ["same"], ["007"], ["same"]);
  assert.equal(await page.locator(`${cells(3)} a`).count(), 0);
  await page.click(`${cells(1, 2)} a`);
  await rowIs(page, 1, "x'01'", MAX, "c");
  await page.reload();
  await reads(page, "#table-name", ODD);
  await reads(page, "#page", "Rows 1 to 1 of 1");
  await edit(page, 1, 3, "it's");
  await save(page);
  await holds(`SELECT cell FROM "${ODD.replaceAll('"', '""')}"`, ["b"], ["it's"], ["a"]);
  await keys(page, "Shift+Enter");
  await page.click(".referrers a");
  await reads(page, "#page", "Rows 1 to 2 of 2");
  await page.fill("#row-search", "SAM");
  await keys(page, "Enter");
  await reads(page, "#page", "Rows 1 to 1 of 1");

  await openTable(page, "notes");
  await edit(page, 1, 1, "flood");
  await save(page);
  await holds("SELECT body FROM notes('flood')", ["flood"]);

  // A link to something missing does not show something else.
  for (const path of ["grid/tables/missing", "absent/tables/kinds"]) {
    await page.goto(`${url}${PREFIX}/#/db/${path}`);
    await shows(page, "#no-table-text:visible", /missing|absent/.exec(path)[0]);
  }
}

async function prepare(page) {
  await page.route(`**${PREFIX}/**`, (route) => route.continue(direct(route)));
  // Routes do not apply to sockets.
  await page.addInitScript((prefix) => {
    window.WebSocket = class extends WebSocket {
      constructor(url) {
        if (!url.includes(prefix)) console.error(`${url} lacks the prefix`);
        super(url.replace(prefix, ""));
      }
    };
  }, PREFIX);
}

await visit(url + PREFIX, { program, width: 1440, height: 900, prepare }, async (page) => {
  await createDatabase(page, "grid");
  await sql(TABLES);
  // Tables that another client creates appear by themselves.
  await reads(page, "#table-name:visible", ODD);
  await scrollsThroughAMillionRows(page);
  await keepsEveryValueExact(page);
  await savesAllOrNothing(page);
  await discardsOnlyEditsThatLostTheirPlace(page);
  await searchesAnyCaseAndWarnsOfCascades(page);
  await findsRowsByAnyKey(page);
});
