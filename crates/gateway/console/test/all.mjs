// node test/all.mjs URL PROGRAM OWNER: the page of databases, and the rest of the console beside many databases.

import assert from "node:assert/strict";
import { press, text, visit } from "./browser.mjs";
import { confirm, elsewhere, reads, shows } from "./steps.mjs";

const [url, program, owner] = process.argv.slice(2);
// Only a node with tokens suspends databases, so this script's own requests need one too.
const plainFetch = fetch;
globalThis.fetch = (path, request) =>
  plainFetch(path, { ...request, headers: { ...request?.headers, authorization: `Bearer ${owner}` } });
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

/** The UUIDs of the databases that the page has described. */
const described = new Set();
const prepare = (page) => {
  page.on("request", (request) => {
    const [, uuid] = /\/d1\/database\/([\da-f-]{36})$/.exec(request.url()) ?? [];
    if (uuid) described.add(uuid);
  });
  return page.addInitScript((it) => sessionStorage.setItem("tidemark-token", it), owner);
};

await visit(url, { program, prepare, hash: "#/all?sort=name" }, async (page) => {
  const namesAre = (...names) => reads(page, "#all-rows a", names.join("\n"));
  /** Waits for the first row's name, and for its cells of the usage and the migrations. */
  const firstIs = (...cells) =>
    reads(page, "#all-rows tr:first-child :is(a, td:nth-child(n + 4):not(:last-child))", cells.join("\n"));
  const rowOf = (name) => `#all-rows tr:has(a:text-is("${name}"))`;
  const edit = async (name, { access, reads, limit }) => {
    await press(page.getByRole("button", { name: `Edit ${name}`, exact: true }));
    if (access) await page.selectOption("#edit-access", access);
    if (reads) await page.selectOption("#edit-reads", reads);
    await save(limit);
  };
  const save = async (limit) => {
    if (limit !== undefined) await page.fill("#edit-limit", limit);
    await press(page.locator("#edit-save"));
  };
  const sortBy = (name) => press(page.locator("#all-columns").getByRole("button", { name, exact: true }));
  const refresh = () => press(page.locator("#all-refresh"));

  // The names are there without the usage, one page at a time.
  await shows(page, "#all-usage", "run 'tidemark usage collect'");
  await namesAre(...tenants.slice(0, 100));
  assert.equal(new URL(page.url()).hash, "#/databases?sort=name");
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
    INSERT INTO sizes VALUES (date(), '${large}', 8388608), (date('now', '-1 day'), '${large}', 1),
      (date('now', '-1 day'), '${uuids["tenant-160"]}', 4194304)`,
  );
  // A database that does not answer keeps the size that was collected.
  const noLeader = (route) => route.fulfill({ status: 503, json: { errors: [{ message: "No leader" }] } });
  await page.route(`**/database/${large}`, noLeader);
  await refresh();
  await text(page, "#all-usage", (note) => /collected at 2026-03-0.* not collected since 2026-01-0/.test(note));
  await page.fill("#all-search", "tenant");
  await sortBy("Size");
  await firstIs("tenant-150", 0, 0, 0, 0);
  await shows(page, `${rowOf("tenant-150")} .detail`, "not measured: No leader");
  await reads(page, `${rowOf("tenant-150")} .size`, "8.0 MiB");
  await sortBy("Reads");
  await page.reload();
  await firstIs("tenant-9", "1,001", 4, 6, 8);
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
  await page.route(ledger, noLeader);
  await press(page.locator("#all-check"));
  await reads(page, "#all-checked", "21 databases of 'tenant-*7': 3 behind, 1 could not be read, 17 current.");
  await page.selectOption("#all-only", "unread");
  await firstIs("tenant-47", 0, 0, 0, 0, "", "could not be read No leader");
  await page.selectOption("#all-only", "behind");
  await namesAre("tenant-17", "tenant-27", "tenant-37");
  await page.fill("#all-search", "tenant-17");
  await firstIs("tenant-17", 0, 0, 0, 0, "0001.sql", `behind lacks ${MARKUP}`);
  await page.selectOption("#all-only", "");

  // The filters find databases that were never in sight. Only those with a limit are described for that.
  const sizeOf = async (name) => {
    await elsewhere(url, name, "CREATE TABLE t (b); INSERT INTO t VALUES (zeroblob(400000))");
    return (await change("PATCH", `/${name}`, { size_limit: 2 ** 30 }).then(() => change("GET", `/${name}`))).used_size;
  };
  const limits = {
    "tenant-180": (used) => Math.floor(used / 0.9) + 1,
    "tenant-181": (used) => Math.floor(used / 0.9),
    "tenant-182": (used) => used,
    "tenant-183": (used) => used - 1,
  };
  for (const [name, limit] of Object.entries(limits)) {
    await change("PATCH", `/${name}`, { size_limit: limit(await sizeOf(name)) });
  }
  await change("PATCH", "/tenant-150", { size_limit: 2 ** 30 });
  await change("PATCH", "/tenant-184", { access: "none" });
  await page.fill("#all-search", "");
  await page.selectOption("#all-only", "suspended");
  await refresh();
  await namesAre("tenant-99", "tenant-184");
  await reads(page, ".suspended", "suspended: read only\nsuspended: no access");
  assert(!described.has(uuids["tenant-183"]));
  await page.selectOption("#all-only", "near");
  await reads(page, "#all-measured", "1 database could not be measured, such as tenant-150: No leader");
  await namesAre("tenant-181", "tenant-182", "tenant-183");
  await reads(page, ".fullness", "near the limit\nnear the limit\nabove the limit");
  assert(!described.has(uuids["tenant-190"]) && !described.has(uuids["tenant-80"]));

  // A limit is raised and removed, and a wrong one changes nothing.
  await edit("tenant-183", { limit: "10 MB" });
  await shows(page, "#edit-notice", "'10 MB' is not a size");
  await save("9".repeat(400));
  await shows(page, "#edit-notice", "99' is not a size");
  await save("100");
  await shows(page, "#edit-notice", "100 is not a number of bytes from 4096");
  await save("1.5 gib");
  await namesAre("tenant-181", "tenant-182");
  await page.waitForSelector("#all-card:focus");
  assert.equal((await change("GET", "/tenant-183")).size_limit, 1.5 * 2 ** 30);
  await edit("tenant-182", { limit: "" });
  await namesAre("tenant-181");
  assert.equal((await change("GET", "/tenant-182")).size_limit, undefined);

  // Suspending and resuming leave the limit alone, even one that somebody else has just set.
  await press(page.getByRole("button", { name: "Edit tenant-181" }));
  await change("PATCH", "/tenant-181", { size_limit: 4097 });
  await page.selectOption("#edit-access", "none");
  await save();
  await reads(page, "#all-rows .tag:is(.suspended, .fullness)", "suspended: no access\nabove the limit");
  await page.waitForSelector('[aria-label="Edit tenant-181"]:focus');
  await edit("tenant-181", { access: "full", reads: "global" });
  await shows(page, "#all-rows .detail", "1 table, global reads");
  const { access, size_limit } = await change("GET", "/tenant-181");
  assert.deepEqual([access, size_limit], [undefined, 4097]);

  // With a default limit in the cell, the filter describes all databases.
  await page.unroute(`**/database/${large}`);
  const rewrite = (change) => async (route) => {
    const json = await (await route.fetch()).json();
    for (const database of [json.result].flat()) change(database);
    await route.fulfill({ json });
  };
  const descriptions = /\/d1\/database(\/[\da-f-]{36}|\?per_page=.*)$/;
  const withDefault = (it) => {
    if (it.size_limit || !("file_size" in it)) return;
    Object.assign(it, { default_size_limit: 2 ** 20, used_size: it.name === "tenant-190" ? 10 ** 6 : 0 });
  };
  await page.route(descriptions, rewrite(withDefault));
  await refresh();
  await reads(page, "#all-measured", "Measured every database that has a limit.");
  await namesAre("tenant-181", "tenant-190");
  await reads(page, `${rowOf("tenant-190")} .size`, "977 KiB of 1.0 MiB");

  // An older node lists no settings and reports no used size. One that ignores a setting is found out.
  const older = (it) => {
    if (!("file_size" in it)) it.size_limit = undefined;
    Object.assign(it, { access: undefined, used_size: undefined });
  };
  await page.route(descriptions, rewrite(older));
  await page.selectOption("#all-only", "");
  await page.fill("#all-search", "tenant-180");
  await change("PATCH", "/tenant-180", { size_limit: 8192 });
  await refresh();
  await reads(page, ".fullness", "above the limit");
  await edit("tenant-180", { access: "read" });
  await shows(page, "#edit-notice", "lacks the setting 'access'");
  await press(page.locator("#edit-cancel"));
  await page.unroute(descriptions);

  // A database beyond the first hundred can be deleted, and one that another client creates appears by itself.
  await page.fill("#all-search", "tenant-98");
  await press(page.getByRole("button", { name: "Delete tenant-98" }));
  await confirm(page, "tenant-98");
  await reads(page, "#all-page", "None matches.");
  await create("tenant-980");
  await namesAre("tenant-980");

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
  await page.selectOption("#database", { label: "All databases…" });
  await page.waitForSelector("#databases.open");
  await reads(page, '#all-rows [aria-current="true"]', "tenant-99");
  assert.equal(await page.inputValue("#database"), "tenant-99");
});
