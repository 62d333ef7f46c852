// node test/desk.mjs URL PROGRAM: what a person does with the tables of a database, at any node, without a mouse.

import { readFile } from "node:fs/promises";
import { check, press, runSql, text, visit } from "./browser.mjs";

const [url, program] = process.argv.slice(2);

/** The file that a button has the browser save. */
async function saved(page, name) {
  const [download] = await Promise.all([page.waitForEvent("download"), press(page.getByRole("button", { name }))]);
  return [download.suggestedFilename(), await readFile(await download.path(), "utf8")];
}

async function walk(page) {
  const { width } = page.viewportSize();
  const branch = `earlier-${width}`;
  await text(page, "#state", (state) => state === "live");
  await page.fill("#new-name", "quay");
  await page.keyboard.press("Enter");
  await text(page, "#databases button[aria-current]", (name) => name.includes("quay"));
  await text(page, "#tables-summary", (summary) => summary === "quay has 0 tables.");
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
  await text(page, "#table-columns tbody", (columns) => columns.includes("nameTEXT'new'") && columns.includes("idINTEGERprimary"));
  const keys = await text(page, "#table-keys", (keys) => keys.includes("boats_by_name"));
  check(keys.includes("Index boats_by_name on name, tons"), keys);
  check(keys.includes("Foreign key owner to owners (id), on delete cascade"), keys);

  // Rows page by page, in an order, and filtered.
  await text(page, "#page", (page) => page === "Rows 1 to 100");
  await press(page.locator("#page-after"));
  await press(page.locator("#page-after"));
  await text(page, "#page", (page) => page === "Rows 201 to 250");
  check(await page.locator("#page-after").isDisabled(), "there is a page behind the last");
  const firstRow = "#rows tbody tr:first-child";
  await press(page.locator("#rows thead button", { hasText: "tons" }));
  await text(page, "#rows thead button:focus", (head) => head === "tons ↑");
  await page.keyboard.press("Enter");
  await text(page, firstRow, (row) => row.startsWith("Edit250boat 250500"));
  await page.selectOption("#filter-column", "tons");
  await page.selectOption("#filter-operator", "<");
  await page.fill("#filter-value", "100");
  await page.keyboard.press("Enter");
  await text(page, firstRow, (row) => row.startsWith("Edit49boat 4998"));
  await text(page, "#page", (page) => page === "Rows 1 to 49");
  await press(page.locator("#filter-clear"));
  await text(page, "#page", (page) => page === "Rows 1 to 100");

  // A row is changed and deleted by its key, by a statement that is shown first.
  await press(page.locator(`${firstRow} button`));
  await page.getByLabel("name", { exact: true }).fill("Wren's");
  await page.getByLabel("tons", { exact: true }).fill("9007199254740993");
  await text(page, "#row-sql", (sql) => sql === `UPDATE "boats" SET "name" = 'Wren''s', "tons" = 9007199254740993 WHERE "id" = 250`);
  await press(page.locator("#row-run"));
  await text(page, firstRow, (row) => row.startsWith("Edit250Wren's9007199254740993"));
  await press(page.locator(`${firstRow} button`));
  check(await page.locator("#row-run").isDisabled(), "there is something to run before anything was changed");
  await press(page.locator("#row-delete"));
  await text(page, "#row-sql", (sql) => sql === 'DELETE FROM "boats" WHERE "id" = 250');
  await press(page.locator("#row-run"));
  await text(page, firstRow, (row) => row.startsWith("Edit249boat 249"));

  // A plan is a tree, and explaining runs nothing, whatever is behind a semicolon.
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

  const needed = await page.evaluate(() => document.documentElement.scrollWidth);
  check(needed <= width, `the page is ${needed} pixels wide on a screen of ${width}`);

  // Integers keep their digits, in the table and in files.
  await runSql(page, `SELECT 9007199254740993 AS i, x'00ff' AS b, NULL AS n, 'a "b", c' AS t`);
  await text(page, "#results tbody", (rows) => rows === `9007199254740993blob of 2 BNULLa "b", c`);
  const [csvName, csv] = await saved(page, "Save as CSV");
  check(csvName === "result.csv" && csv === `i,b,n,t\r\n9007199254740993,00ff,,"a ""b"", c"\r\n`, csv);
  const [, json] = await saved(page, "Save as JSON lines");
  check(json === `{"i":9007199254740993,"b":{"base64":"AP8="},"n":null,"t":"a \\"b\\", c"}\n`, json);

  // A branch begins with a state of the database, and what has changed since then can be seen before.
  const then = await text(page, "#bookmark", (bookmark) => /^[0-9a-f-]{59}$/.test(bookmark));
  await runSql(page, "DELETE FROM boats WHERE id > 200; INSERT INTO owners VALUES (2, 'Grace')");
  await text(page, "#answer", (answer) => answer.includes("changed"));
  await page.selectOption("#new-from", { label: "branch of quay, as of a bookmark" });
  await page.fill("#new-bookmark", then);
  await press(page.locator("#new-compare"));
  await text(page, "#new-changes", (changes) => changes === "boats 49 rows deletedowners 1 row added");
  await page.fill("#new-name", branch);
  await page.keyboard.press("Enter");
  await text(page, "#databases button[aria-current]", (name) => name.includes(branch));
  await runSql(page, "SELECT max(id) FROM boats");
  await text(page, "#results tbody", (rows) => rows === "249");
  await page.fill("#new-name", "never");
  await page.selectOption("#new-from", "time");
  await page.fill("#new-time", "2001-02-03T04:05:06");
  await press(page.locator("#new-create"));
  await text(page, "#new-database-notice", (notice) => notice.includes("2001-02-0"));
  await page.selectOption("#new-from", "");
  await press(page.locator("#databases button", { hasText: "quay" }));

  // What was typed is there after a reload, and what was run can be found.
  await page.locator("#editor .cm-content").focus();
  await page.keyboard.press("ControlOrMeta+A");
  await page.keyboard.insertText("SELECT 'half a thought");
  await page.reload();
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT 'half a thought");
  await press(page.locator("#history-button"));
  await page.fill("#history-search", "COUNT(");
  await text(page, "#history li", (past) => past.startsWith("SELECT count(*) AS n FROM boatsquay, "));
  await press(page.locator("#history li button").first());
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT count(*) AS n FROM boats");

  // The view of a table that is gone does not hide the columns of other views.
  await press(page.locator("#table-names button", { hasText: "heavy" }));
  await text(page, "#table-columns tbody", (columns) => columns === "nameTEXT");

  // Nothing is dropped before its name was typed.
  await press(page.locator("#table-names button", { hasText: "owners" }));
  await text(page, "#table-name", (name) => name === "owners");
  await text(page, "#table-names button:focus", (name) => name === "owners");
  await press(page.locator("#table-names button", { hasText: "boats" }));
  await text(page, "#table-name", (name) => name === "boats");
  for (const [open, wrong, right] of [["#table-drop", "boat", "boats"], ["#drop-database", "quays", "quay"]]) {
    await press(page.locator(open));
    // A database that is deleted can be had again by its id.
    if (right === "quay") await text(page, "#drop-text", (said) => /id: [0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/.test(said));
    await page.fill("#drop-name", wrong);
    check(await page.locator("#drop-do").isDisabled(), `${wrong} drops ${right}`);
    await page.fill("#drop-name", right);
    await page.keyboard.press("Enter");
    await page.locator("#drop-dialog").waitFor({ state: "hidden" });
    if (right === "boats") await text(page, "#table-names", (names) => !names.includes("boats"));
  }
  await text(page, "#databases", (names) => !names.includes("quay"));
}

await visit(url, { program }, walk);
await visit(url, { program, width: 390, scheme: "dark" }, walk);

// On a slow line CodeMirror comes late. Until then the plain field does its work, and what was typed goes over.
let arrive;
const arrival = new Promise((done) => (arrive = done));
const late = (page) =>
  page.route("**/console/codemirror.js", async (route) => {
    await arrival;
    await route.continue();
  });
await visit(url, { program, prepare: late }, async (page) => {
  await page.fill("#new-name", "pier");
  await page.keyboard.press("Enter");
  await text(page, "#databases button[aria-current]", (name) => name.includes("pier"));
  await page.locator("#sql").fill("SELECT 6 * 7 AS n");
  await page.keyboard.press("ControlOrMeta+Enter");
  await text(page, "#results tbody", (rows) => rows === "42");
  await press(page.locator("#history-button"));
  await press(page.locator("#history li button").first());
  for (let moves = 0; moves < "7 AS n".length; moves += 1) await page.keyboard.press("ArrowLeft");
  arrive();
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT 6 * 7 AS n");
  await page.keyboard.type("1");
  await page.keyboard.press("ControlOrMeta+Enter");
  await text(page, "#results tbody", (rows) => rows === "102");
});
