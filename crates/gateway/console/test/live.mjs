// node test/live.mjs URL PROGRAM [PICTURES]: the grid follows another client's writes, and leaves the user's work alone.

import assert from "node:assert/strict";
import { visit } from "./browser.mjs";
import { cells, createDatabase, elsewhere, numbers, reads, rowIs, shows } from "./steps.mjs";

const [url, program, pictures] = process.argv.slice(2);
const sql = (text) => elsewhere(url, "live", text);
const picture = (page, name) => pictures && page.screenshot({ path: `${pictures}/${name}.png` });
const line = { isCut: false, sockets: [] };

async function keepsEditsAndSelection(page) {
  await page.getByLabel("Select row 2", { exact: true }).click();
  await page.dblclick(cells(3, 2));
  await page.keyboard.type("mi");
  await sql("UPDATE items SET name = 'theirs' WHERE id = 10");
  await rowIs(page, 1, 10, "theirs", 0);
  await sql("INSERT INTO items VALUES (5, 'new', 0)");
  await reads(page, "#live", "Paused while you edit");
  await page.keyboard.type("ne\n");
  await rowIs(page, 1, 5, "new", 0);
  await reads(page, `${cells(4, 2)}.active.changed`, "mine");
  await reads(page, '.grid [aria-selected="true"] > :nth-child(2)', "20");
  await picture(page, "live");

  // A change that the user saw before editing the cell is no conflict.
  await sql("UPDATE items SET stock = 1 WHERE id = 30");
  await rowIs(page, 4, 30, "mine", 1);
  await page.keyboard.press("ArrowRight");
  await page.keyboard.type("2\n");
  await page.click("#unsaved-save");
  await page.waitForSelector("#unsaved", { state: "hidden" });
  await page.waitForSelector(".grid:focus");
  assert.deepEqual(await sql("SELECT * FROM items WHERE id = 30"), [[30, "mine", 2]]);
}

async function staysWithItsRows(page) {
  await page.fill("#jump-row", "1501");
  await page.keyboard.press("Enter");
  await rowIs(page, 1501, 15_000, "item", 0);
  await sql("UPDATE items SET stock = 7 WHERE id = 15000");
  await rowIs(page, 1501, 15_000, "item", 7);
  // A trigger inserts a row above while this edit is saved.
  await page.keyboard.type("8\n");
  await page.click("#unsaved-save");
  await shows(page, "#page", "Rows 1,502 to");
  await rowIs(page, 1502, 15_000, "item", 8);
  await sql("DELETE FROM items WHERE id < 3330 OR id = 14990");
  await shows(page, "#page", "Rows 1,167 to");
  await shows(page, "#page", "of 2,667");
  await reads(page, `${cells(1167, 3)}.active`, "8");
  await sql("DELETE FROM items WHERE id > 3330");
  await reads(page, "#page", "Rows 1 to 1 of 1");
}

async function showsAnOutage(page) {
  line.isCut = true;
  await line.sockets.at(-1).close();
  await reads(page, "#live", "Not live");
  await shows(page, "#live-notice", "may be out of date");
  await picture(page, "not-live");
  await sql("UPDATE items SET name = 'meanwhile'");
  line.isCut = false;
  await rowIs(page, 1, 3330, "meanwhile", 0);
  await reads(page, "#live", "Live");
}

async function pacesScansAndVolatileViews(page) {
  await page.goto(`${url}/#/db/live/tables/many?sort=i&desc=1`);
  await rowIs(page, 1, 30_000);
  await shows(page, "#live", "Live, every");
  await page.goto(`${url}/#/db/live/tables/luck`);
  await rowIs(page, 1, "integer");
  await shows(page, "#live", "Live, every");
}

async function savesAfterAnotherColumnWasDropped(page) {
  await page.goto(`${url}/#/db/live/tables/keyless`);
  await rowIs(page, 1, "a", 1);
  await page.dblclick(cells(1, 1));
  await page.keyboard.type("b\n");
  await sql("ALTER TABLE keyless DROP extra");
  await page.click("#rows-refresh");
  await page.waitForSelector(cells(1, 2), { state: "detached" });
  await page.click("#unsaved-save");
  await page.waitForSelector("#unsaved", { state: "hidden" });
  assert.deepEqual(await sql("SELECT * FROM keyless"), [["b"]]);
}

const prepare = (page) =>
  page.routeWebSocket(/live$/, (socket) => {
    line.sockets.push(socket);
    return line.isCut ? socket.close() : socket.connectToServer();
  });

await visit(url, { program, prepare }, async (page) => {
  await createDatabase(page, "live");
  await sql(`CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT, stock INT);
    ${numbers(3000)} INSERT INTO items SELECT 10 * i, 'item', 0 FROM n;
    CREATE TRIGGER above AFTER UPDATE ON items WHEN new.stock = 8 BEGIN INSERT INTO items VALUES (1, '', 0); END;
    CREATE TABLE keyless AS SELECT 'a' AS name, 1 AS extra;
    CREATE TABLE many AS ${numbers(30_000)} SELECT i FROM n;
    CREATE VIEW luck AS SELECT typeof(random())`);
  await page.goto(`${url}/#/db/live/tables/items`);
  await reads(page, "#live", "Live");
  await keepsEditsAndSelection(page);
  await staysWithItsRows(page);
  await showsAnOutage(page);
  await pacesScansAndVolatileViews(page);
  await savesAfterAnotherColumnWasDropped(page);
});
