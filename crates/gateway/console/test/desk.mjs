// node test/desk.mjs URL PROGRAM desk|phone: what a person does with the tables of a database, at any node, without a mouse.

import { check, press, runSql, text, visit } from "./browser.mjs";
import { addFilter, createDatabase, openPage, openTable, reads, rowIs, saved, shows } from "./steps.mjs";

const [url, program, screen] = process.argv.slice(2);
const SCREENS = { desk: {}, phone: { width: 390, scheme: "dark" } };

async function walk(page) {
  const { width } = page.viewportSize();
  const branch = `earlier-${width}`;
  await text(page, "#state", (state) => state === "live");
  await createDatabase(page, "quay");
  await openPage(page, "query");
  await runSql(
    page,
    `CREATE TABLE owners (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
     CREATE TABLE boats (id INTEGER PRIMARY KEY, name TEXT DEFAULT 'new', tons INT, mark BLOB,
       owner INTEGER REFERENCES owners (id) ON DELETE CASCADE);
     CREATE INDEX boats_by_name ON boats (name, tons);
     INSERT INTO owners VALUES (1, 'Ada');
     WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 250)
       INSERT INTO boats SELECT i, 'boat ' || i, i * 2, NULL, 1 FROM n;
     CREATE VIEW heavy AS SELECT name FROM boats WHERE tons > 100;
     CREATE VIEW wrecks AS SELECT * FROM gone`,
  );

  // Tables with columns, keys and indexes.
  await text(page, "#table-names", (names) => names === "boatsheavyviewownerswrecksview");
  await openTable(page, "boats");
  await press(page.locator("#tab-schema"));
  await text(page, "#table-columns tbody", (columns) => columns.includes("nameTEXT'new'") && columns.includes("idINTEGERprimary"));
  const keys = await text(page, "#table-keys", (keys) => keys.includes("boats_by_name"));
  check(keys.includes("Index boats_by_name on name, tons"), keys);
  check(keys.includes("Foreign key owner to owners (id), on delete cascade"), keys);

  // Rows page by page, in an order, and filtered.
  await press(page.locator("#tab-tables"));
  const [, last] = /^Rows 1 to (\d+)/.exec(await shows(page, "#page", "of 250"));
  await press(page.locator("#page-after"));
  await text(page, "#page", (page) => [0, 1].includes(page.split(" ")[1] - last));
  await press(page.locator("#page-last"));
  await shows(page, "#page", "to 250 of 250");
  check(await page.locator("#page-after").isDisabled(), "there is a page behind the last");
  await press(page.getByTitle("Sort by tons"));
  await reads(page, '[aria-sort="ascending"] button:focus b', "tons");
  await page.keyboard.press("Enter");
  await rowIs(page, 1, 250, "boat 250", 500, "NULL", 1);
  await addFilter(page, "tons", "is less than", "100");
  await rowIs(page, 1, 49, "boat 49", 98, "NULL", 1);
  await shows(page, "#page", "of 49");
  await press(page.locator("#filter-list button"));
  await shows(page, "#page", "of 250");

  // A row is changed and deleted by its key, by a statement that is shown first.
  await page.press(".grid", "Shift+Enter");
  await page.getByLabel("name", { exact: true }).fill("Wren's");
  await page.getByLabel("tons", { exact: true }).fill("9007199254740993");
  await text(page, "#row-sql", (sql) => sql === `UPDATE "boats" SET "name" = 'Wren''s', "tons" = 9007199254740993 WHERE "id" = 250`);
  await press(page.locator("#row-run"));
  await rowIs(page, 1, 250, "Wren's", "9007199254740993", "NULL", 1);
  await page.press(".grid", "Shift+Enter");
  check(await page.locator("#row-run").isDisabled(), "there is something to run before anything was changed");
  await press(page.locator("#row-delete"));
  await text(page, "#row-sql", (sql) => sql === 'DELETE FROM "boats" WHERE "id" = 250');
  await press(page.locator("#row-run"));
  await rowIs(page, 1, 249, "boat 249", 498, "NULL", 1);

  // A plan is a tree, and explaining runs nothing, whatever is behind a semicolon.
  await openPage(page, "query");
  await page.locator("#editor .cm-content").focus();
  await page.keyboard.press("ControlOrMeta+A");
  await page.keyboard.insertText(
    "SELECT * FROM boats JOIN owners ON owners.id = boats.owner WHERE tons = 1 -- ;\n; DELETE FROM boats WHERE name = ';'; DROP TABLE boats",
  );
  await press(page.locator("#explain"));
  await text(page, "#results .plan:has(.scan) li", (steps) => /SCAN boats/.test(steps) && /SEARCH owners/.test(steps));
  await runSql(page, "SELECT count(*) AS n FROM boats");
  await text(page, "#results tbody", (rows) => rows === "249");

  // A query that never ends can be stopped.
  await runSql(page, "WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n");
  await press(page.locator("#stop"));
  await text(page, "#answer", (answer) => answer.includes("Stopped waiting"));

  const needed = await page.$eval("#query", (query) => query.offsetLeft + query.scrollWidth);
  check(needed <= width, `the page is ${needed} pixels wide on a screen of ${width}`);

  // Integers keep their digits, in the table and in files.
  await runSql(page, `SELECT 9007199254740993 AS i, x'00ff' AS b, NULL AS n, 'a "b", c' AS t`);
  await text(page, "#results tbody", (rows) => rows === `9007199254740993blob of 2 BNULLa "b", c`);
  const [csvName, csv] = await saved(page.getByText("Save as CSV"));
  check(csvName === "quay-result.csv" && csv === `i,b,n,t\r\n9007199254740993,00ff,,"a ""b"", c"\r\n`, csv);
  const [, json] = await saved(page.getByText("Save as JSON lines"));
  check(json === `{"i":9007199254740993,"b":{"base64":"AP8="},"n":null,"t":"a \\"b\\", c"}\n`, json);

  // A branch begins with a state of the database, and what has changed since then can be seen before.
  const then = await text(page, "#bookmark", (bookmark) => /^[0-9a-f-]{59}$/.test(bookmark));
  await runSql(page, "DELETE FROM boats WHERE id > 200; INSERT INTO owners VALUES (2, 'Grace')");
  await text(page, "#answer", (answer) => answer.includes("changed"));
  await openPage(page, "history");
  await page.fill("#moment", "2001-02-03 04:05:06");
  await page.keyboard.press("Enter");
  await shows(page, "#moment-notice", "2001-02-0");
  await page.fill("#moment", then);
  await page.keyboard.press("Enter");
  await reads(page, "#differences :is(b, .tag)", "boats\n49 rows deleted\nowners\n1 row added");
  await page.fill("#branch-name", branch);
  await page.keyboard.press("Enter");
  await reads(page, "#database :checked", branch);
  await openPage(page, "query");
  await runSql(page, "SELECT max(id) FROM boats");
  await text(page, "#results tbody", (rows) => rows === "249");
  await page.selectOption("#database", "quay");

  // What was typed is there after a reload, and what was run can be found.
  await page.locator("#editor .cm-content").focus();
  await page.keyboard.press("ControlOrMeta+A");
  await page.keyboard.insertText("SELECT 'half a thought");
  await page.reload();
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT 'half a thought");
  await press(page.locator("#recent-button"));
  await page.fill("#recent-search", "COUNT(");
  await text(page, "#recent li", (past) => past.startsWith("SELECT count(*) AS n FROM boatsquay, "));
  await press(page.locator("#recent li button").first());
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT count(*) AS n FROM boats");

  // The view of a table that is gone does not hide the columns of other views.
  await openTable(page, "wrecks");
  await shows(page, "#rows-notice", "no such table");
  await openTable(page, "heavy");
  await text(page, "#table-columns tbody", (columns) => columns === "nameTEXT");

  // Nothing is dropped before its name was typed.
  await openTable(page, "boats");
  await reads(page, width > 760 ? "#table-names a:focus" : "main:focus #table-name", "boats");
  await press(page.locator("#tab-schema"));
  for (const [open, wrong, right] of [["#table-drop", "boat", "boats"], ['[aria-label="Delete quay"]', "quays", "quay"]]) {
    if (right === "quay") await openPage(page, "databases");
    await press(page.locator(open));
    // A database that is deleted can be had again by its id.
    if (right === "quay") await text(page, "#confirm-text", (said) => /id: [0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(said));
    await page.fill("#confirm-name", wrong);
    check(await page.locator("#confirm-do").isDisabled(), `${wrong} drops ${right}`);
    await page.fill("#confirm-name", right);
    await page.keyboard.press("Enter");
    await page.locator("#confirm-dialog").waitFor({ state: "hidden" });
    if (right === "boats") await text(page, "#table-names", (names) => !names.includes("boats"));
  }
  await text(page, "#all-rows", (names) => !names.includes("quay"));
}

await visit(url, { program, ...SCREENS[screen] }, walk);
