// node test/day.mjs URL PROGRAM [PICTURES]: a user's day, at a desk and on a phone, far from UTC.

import assert from "node:assert/strict";
import { gzipSync } from "node:zlib";
import { runSql, visit } from "./browser.mjs";
import {
  cells,
  confirm,
  createDatabase,
  elsewhere,
  menu,
  openPage,
  openTable,
  reads,
  rowIs,
  saved,
  shows,
} from "./steps.mjs";

const [url, program, pictures] = process.argv.slice(2);
const ZONE = "Asia/Kathmandu";
const LINES = Array.from({ length: 300 }, (_, index) => `${index + 2}|Customer ${index + 2}|Town ${index % 50}`);
const FILE = ["Our customers", "id|name|city", "1|=1+1|NA", ...LINES].join("\n");

async function day(page) {
  const { width } = page.viewportSize();
  const shop = `shop-${width}`;
  const touch = (selector) => (width < 760 ? page.tap(selector) : page.click(selector));
  /** The open database is in sight, and nothing sticks out of the window. */
  const look = async (step, database = shop) => {
    const seen = await page.$eval("#database", (select) => {
      const { left, right, top } = select.getBoundingClientRect();
      const boxes = [document.documentElement, ...document.querySelectorAll("main > .open, dialog[open]")];
      const fits = boxes.every((box) => box.scrollWidth <= box.clientWidth);
      return [select.value, top >= 0 && right - left > 100 && right <= innerWidth, fits];
    });
    if (pictures) await page.screenshot({ path: `${pictures}/day-${width}-${step}.png` });
    assert.deepEqual(seen, [database, true, true], step);
  };

  // Create and import.
  await createDatabase(page, shop);
  await touch("#no-table-import");
  await page.setInputFiles("#import-file", {
    name: "customers.csv.gz",
    mimeType: "application/gzip",
    buffer: gzipSync(FILE),
  });
  await touch("#import-options summary");
  await page.fill("#import-null", "NA");
  await touch("#import-do");
  assert.match(await shows(page, "#import-log", "Imported customers.csv.gz"), /line [12]/, "a note tells of the title");
  await look("import");
  await touch("#import-close");
  await rowIs(page, 1, 1, "=1+1", "NULL");

  // Migrate, and correct a row.
  await openPage(page, "query");
  await runSql(page, "ALTER TABLE customers ADD COLUMN note TEXT; SELECT * FROM customers LIMIT 1");
  assert.deepEqual(await saved(page.getByRole("button", { name: "Save as CSV" })), [
    `${shop}-result-2.csv`,
    "id,name,city,note\r\n1,'=1+1,,\r\n",
  ]);
  await look("query");
  await openTable(page, "customers");
  await touch(cells(2, 2));
  await touch(cells(2, 2));
  await page.keyboard.insertText("Ada");
  await page.keyboard.press("Enter");
  await look("edit");
  await touch("#unsaved-save");
  await page.waitForSelector("#unsaved", { state: "hidden" });

  // A slow query gets its index.
  await elsewhere(url, shop, "SELECT name FROM customers WHERE city = 'Town 7'");
  await openPage(page, "slow");
  assert.match(await shows(page, ".suggestion", "CREATE INDEX"), /SCAN customers.*SEARCH customers USING/s);
  assert.doesNotMatch(await page.textContent("#slow-queries"), /pragma_|octet_length/);
  await look("slow");
  await touch(".suggestion .primary");
  await shows(page, ".suggestion", "Created the index");

  // A database that is in use shows on the page of the load.
  await openPage(page, "load");
  while (!(await page.textContent("#load-databases")).includes(shop)) {
    await elsewhere(url, shop, "SELECT count(*) FROM customers");
    await page.waitForTimeout(200);
  }
  await look("load");

  // Drop the table by mistake.
  await openTable(page, "customers");
  await touch("#tab-schema");
  await shows(page, "#table-keys", "on city");
  await look("schema");
  const now = new Date();
  const localTime = now.toLocaleString("sv", { timeZone: ZONE }) + now.toISOString().slice(19, 23);
  await touch("#table-drop");
  await confirm(page, "customers");
  await shows(page, "#no-table-text:visible", "has no tables");

  // Find the moment in the list, by the clock and by its short bookmark.
  await openPage(page, "history");
  await page.selectOption("#timeline-kind", "delete");
  await page.fill("#timeline-table", "Customers");
  await page.fill("#timeline-rows", "300");
  await page.press("#timeline-rows", "Enter");
  await shows(page, "#timeline li:only-child", "customers: deleted 301 rows");
  await touch('#timeline a:has-text("dropped table customers")');
  await shows(page, "#differences", "customerstable dropped301 rows deleted");
  const title = await page.textContent("#comparison-title");
  for (const [moment, words] of [
    ["0s ago", "Nothing has changed"],
    [localTime, "301 rows"],
    [title.split(" ").at(-1), "301 rows"],
  ]) {
    await page.fill("#moment", moment);
    await page.keyboard.press("Enter");
    await shows(page, "#differences:visible", words);
  }
  await look("history");
  await touch("#differences a");
  await rowIs(page, 2, 2, "Ada", "Town 0", "NULL");
  assert(await page.isHidden("#row-add"));
  await page.goBack();

  // Restore, undo that, and undo the undoing.
  for (const [button, tables] of [
    ["#restore", "customers"],
    ["#undo", ""],
    ["#undo", "customers"],
  ]) {
    await touch(button);
    await confirm(page);
    await reads(page, "#table-names", tables);
  }

  // Branch and export.
  const branch = `${shop}-test`;
  await page.fill("#branch-name", branch);
  await touch("#branch-create");
  await rowIs(page, 2, 2, "Ada", "Town 0", "NULL");
  await touch("#table-export");
  const [name, csv] = await saved(page.locator("#export-do"));
  assert.equal(name, `${branch}-customers.csv`);
  assert.match(csv, /^id,name,city,note\n1,"?'=1\+1"?,,\n2,Ada/);
  await look("export", branch);
  await touch("#export-close");
  await page.selectOption("#database", shop);
  await menu(page, "#export-open");
  assert.equal((await saved(page.locator("#export-do")))[0], `${shop}.sqlite`);
  await touch("#export-close");

  // Delete and undelete.
  await openPage(page, "databases");
  await touch(`[aria-label="Delete ${shop}"]`);
  await confirm(page, shop);
  await assert.rejects(elsewhere(url, shop, "SELECT 1"));
  await touch(`[aria-label="Undelete ${shop}"]`);
  await rowIs(page, 2, 2, "Ada", "Town 0", "NULL");
  await look("undeleted");
  assert.deepEqual(await elsewhere(url, shop, "SELECT count(*) FROM customers"), [[301]]);
}

await Promise.all([
  visit(url, { program, width: 1440, height: 900, timezoneId: ZONE }, day),
  visit(url, { program, width: 390, height: 844, timezoneId: ZONE, scheme: "dark", hasTouch: true }, day),
]);
