// node test/all.mjs URL PROGRAM: the page of all databases, and the rest of the console beside many databases.

import assert from "node:assert/strict";
import { press, text, visit } from "./browser.mjs";
import { elsewhere, openPage, reads, shows } from "./steps.mjs";

const [url, program] = process.argv.slice(2);
const TENANTS = 210;
const MARKUP = "0002_<img src=x>.sql";
const LEDGER = "CREATE TABLE d1_migrations (id INTEGER PRIMARY KEY, name TEXT UNIQUE)";
/** These are the columns that the page reads of what `tidemark usage collect` writes. */
const USAGE = `CREATE TABLE usage (day, uuid, reads, writes, rows_read, rows_written);
CREATE TABLE sizes (day, uuid, bytes); CREATE TABLE nodes (collected_at)`;

async function change(method, path, body) {
  const request = { method, body: JSON.stringify(body) };
  const { result, errors } = await (await fetch(`${url}/client/v4/accounts/any/d1/database${path}`, request)).json();
  assert.deepEqual(errors, []);
  return result;
}

const create = async (name) => [name, (await change("POST", "", { name })).uuid];
const tenants = Array.from({ length: TENANTS }, (_, index) => `tenant-${index + 1}`);
const uuids = Object.fromEntries(await Promise.all(tenants.map(create)));

// Of the databases of `tenant-*7`, one lacks the last migration, one the first, and one has no ledger.
const migrate = (name) => {
  const applied = { "tenant-17": ["0001.sql"], "tenant-27": [MARKUP] }[name] ?? ["0001.sql", MARKUP];
  return elsewhere(url, name, `${LEDGER}; INSERT INTO d1_migrations (name) VALUES ('${applied.join("'), ('")}')`);
};
await Promise.all(tenants.filter((name) => name.endsWith("7") && name !== "tenant-37").map(migrate));
await change("PATCH", "/tenant-99", { access: "read" });

await visit(url, { program, hash: "#/all" }, async (page) => {
  const namesAre = (...names) => reads(page, "#all-rows a", names.join("\n"));
  const firstIs = (...cells) => reads(page, "#all-rows tr:first-child > *", cells.join("\n"));
  const sortBy = (name) => press(page.locator("#all-columns").getByRole("button", { name, exact: true }));
  const refresh = () => press(page.locator("#all-refresh"));

  // The names are there without the usage, one page at a time.
  await shows(page, "#all-usage", "run 'tidemark usage collect'");
  await namesAre(...tenants.slice(0, 100));
  await press(page.locator("#all-after"));
  await reads(page, "#all-page", `101 to 200 of ${TENANTS}`);
  await page.fill("#all-search", "ANT-21");
  await namesAre("tenant-21", "tenant-210");
  await page.fill("#all-search", "t*-2*10");
  await namesAre("tenant-210");
  await page.fill("#all-search", "tenant-1*1");
  await text(page, "#all-rows a", (names) => names.startsWith("tenant-11\ntenant-101\n"));

  // Only the last 30 days count, and only the newest size.
  const [large, busy] = [uuids["tenant-150"], uuids["tenant-9"]];
  await create("usage");
  await elsewhere(
    url,
    "usage",
    `${USAGE}; INSERT INTO nodes VALUES ('2026-01-02T12:00:00Z'), ('2026-03-04T12:00:00Z');
    INSERT INTO usage VALUES (date(), '${busy}', 1000, 2, 3, 4), (date('now', '-28 days'), '${busy}', 1, 2, 3, 4),
      (date('now', '-30 days'), '${large}', 9999, 9, 9, 9);
    INSERT INTO sizes VALUES (date(), '${large}', 8192), (date('now', '-1 day'), '${large}', 99999),
      (date('now', '-1 day'), '${busy}', 4096)`,
  );
  await refresh();
  await text(page, "#all-usage", (note) => /collected at 2026-03-0.* not collected since 2026-01-0/.test(note));
  await page.fill("#all-search", "tenant");
  await sortBy("Size");
  await firstIs("tenant-150", "8.0 KiB", 0, 0, 0, 0, "", "not checked");
  await sortBy("Reads");
  await page.reload();
  await firstIs("tenant-9", "4.0 KiB", "1,001", 4, 6, 8, "", "not checked");
  await sortBy("Database");

  // A database that does not answer is neither current nor behind, whether the check waits for it or it fails.
  const ledger = `**/${uuids["tenant-47"]}/raw`;
  await page.route(ledger, () => {});
  await page.fill("#all-search", "tenant-*7");
  await press(page.locator("#all-check"));
  await shows(page, "#all-checked", "3 behind, 17 current");
  await press(page.locator("#all-stop"));
  await page.waitForSelector("#all-check:focus");
  await reads(page, "#all-checked", "21 databases of 'tenant-*7': 3 behind, 17 current, 1 not checked.");
  await page.route(ledger, (route) => route.fulfill({ status: 503, json: { errors: [{ message: "No leader" }] } }));
  await press(page.locator("#all-check"));
  await reads(page, "#all-checked", "21 databases of 'tenant-*7': 3 behind, 1 could not be read, 17 current.");
  await page.selectOption("#all-only", "unread");
  await firstIs("tenant-47", "", 0, 0, 0, 0, "", "could not be read No leader");
  await page.selectOption("#all-only", "behind");
  await namesAre("tenant-17", "tenant-27", "tenant-37");
  await page.fill("#all-search", "tenant-17");
  await firstIs("tenant-17", "", 0, 0, 0, 0, "0001.sql", `behind lacks ${MARKUP}`);
  await page.selectOption("#all-only", "");

  // A token that covers only some names still gets a list.
  const refuse = (route) => route.fulfill({ status: 403, json: { errors: [{ message: "Forbidden" }] } });
  await page.route(/\/v1\/databases\?|\/usage\/raw$/, refuse);
  await refresh();
  await reads(page, "#all-summary", `${TENANTS + 1} databases that this token covers`);
  await shows(page, "#all-usage", "--read usage");

  // A database that is not among the first hundred joins them while it is open.
  await page.fill("#all-search", "tenant-99");
  await press(page.getByRole("link", { name: "tenant-99" }));
  await reads(page, "#no-table-text:visible", "tenant-99 has no tables yet.");
  await page.waitForSelector("#suspended");
  await openPage(page, "databases");
  await shows(page, ".database[aria-current]", "suspended: read only");
  await shows(page, "#database-list", "And 110 more.");
  await page.selectOption("#database", { label: "All databases…" });
  await page.waitForSelector("#all.open");
  assert.equal(await page.inputValue("#database"), "tenant-99");
});
