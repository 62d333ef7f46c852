// node test/files.mjs URL PROGRAM FOLDER: each file of FOLDER/in goes into a new database, which is saved in FOLDER/console.

import { readdir, readFile } from "node:fs/promises";
import { join, parse } from "node:path";
import { check, text, visit } from "./browser.mjs";
import { createDatabase, menu } from "./steps.mjs";

const [url, program, folder, pictures] = process.argv.slice(2);

// On a phone, in the dark, and without a mouse.
await visit(url, { program, width: 390, scheme: "dark" }, async (page) => {
  const press = (id) => page.press(id, "Enter");
  /** Returns the refusal, if there is one. */
  const bring = async (file) => {
    await menu(page, "#import-open");
    await page.setInputFiles("#import-file", file);
    await press("#import-do");
    await page.waitForSelector("#import-do:enabled");
    const refusal = await page.textContent("#import-notice");
    const fits = await page.$eval("#import-dialog", (dialog) => dialog.scrollWidth <= dialog.clientWidth);
    check(fits, "the dialog is wider than the screen");
    if (pictures) await page.screenshot({ path: join(pictures, "import.png") });
    await page.keyboard.press("Escape");
    return refusal;
  };
  const save = async (format, table) => {
    await menu(page, "#export-open");
    await page.selectOption("#export-format", format);
    await page.selectOption("#export-table", table);
    const [download] = await Promise.all([page.waitForEvent("download"), press("#export-do")]);
    check(download.suggestedFilename().endsWith(`.${format}`), download.suggestedFilename());
    await page.keyboard.press("Escape");
    return download;
  };

  await text(page, "#state", (state) => state === "live");
  for (const file of await readdir(join(folder, "in"))) {
    // Whoever reads a database in WAL mode leaves these beside it.
    if (/-(wal|shm)$/.test(file)) continue;
    const { name } = parse(file);
    await createDatabase(page, `console-${name}`);
    const refusal = await bring(join(folder, "in", file));
    check(refusal === "", refusal);
    await (await save("sqlite", "")).saveAs(join(folder, "console", `${name}.sqlite`));
  }

  // A failure names the line of the user's file, and leaves nothing.
  const file = (name, content) => ({ name, mimeType: "text/plain", buffer: Buffer.from(content) });
  await createDatabase(page, "failures");
  await bring(file("make.sql", "CREATE TABLE items (id INTEGER PRIMARY KEY, price REAL);"));
  await text(page, "#table-names", (names) => names === "items");
  for (const [content, words] of [
    ["id,price\n1,2.5\n2,cheap\n", 'items.csv: line 3, column 2 ("price"): "cheap" is no number'],
    ["id,price\n1,2.5\n\n2,3\n1,4\n", "items.csv, line 5: UNIQUE"],
    [`SQLite format 3\0${"x".repeat(5000)}`, "not a database"],
  ]) {
    const refusal = await bring(file("items.csv", content));
    check(refusal.includes(words), `'${refusal}' lacks '${words}'`);
  }
  await bring(file("items.csv", "id;price\n7;2.5\n"));
  const rows = await readFile(await (await save("csv", "items")).path(), "utf8");
  check(rows === "id,price\n7,2.5\n", rows);
});
