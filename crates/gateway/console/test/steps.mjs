// Steps that several scripts take, at any width.

import { readFile } from "node:fs/promises";
import { press, text } from "./browser.mjs";

export const shows = (page, selector, words) => text(page, selector, (shown) => shown.includes(words));
export const reads = (page, selector, words) => text(page, selector, (shown) => shown === words);

/** Selects the cells of a row in the grid, or one of them. Rows and columns count from 1. */
export const cells = (row, column) =>
  `.grid [aria-rowindex="${row + 1}"] > ${column ? `:nth-child(${column + 1})` : '[role="gridcell"]'}`;

/** Waits until a row of the grid shows these values. */
export const rowIs = (page, row, ...values) => reads(page, cells(row), values.join("\n"));

/** Presses an entry of the menu, which a phone has to open first. */
export async function menu(page, selector) {
  if (page.viewportSize().width <= 760) await page.press("#menu-button", "Enter");
  await press(page.locator("#menu").locator(selector));
}

export async function openPage(page, name) {
  await menu(page, `[data-page="${name}"]`);
  await page.waitForSelector(`#${name}.open`);
}

export async function openTable(page, name) {
  await menu(page, page.getByTitle(name, { exact: true }));
  await reads(page, "#table-name:visible", name);
}

export async function createDatabase(page, name) {
  await openPage(page, "databases");
  await page.fill("#new-name", name);
  await page.keyboard.press("Enter");
  await reads(page, "#no-table-text:visible", `${name} has no tables yet.`);
}

export async function addFilter(page, column, operator, value) {
  await press(page.locator("#filter-open"));
  await page.selectOption("#filter-column", column);
  await page.selectOption("#filter-operator", { label: operator });
  await page.fill("#filter-value", value);
  await page.keyboard.press("Enter");
}

/** Answers the open question, with a name if it asks for one. */
export async function confirm(page, name) {
  if (name) await page.fill("#confirm-name", name);
  await page.click("#confirm-do");
  await page.waitForSelector("#confirm-dialog", { state: "hidden" });
}

/** Returns the name and the text of the file that a button saves. */
export async function saved(button) {
  const [download] = await Promise.all([button.page().waitForEvent("download"), press(button)]);
  return [download.suggestedFilename(), await readFile(await download.path(), "utf8")];
}

/** Runs SQL as another client, and returns the rows of its last statement. */
export async function elsewhere(url, database, sql) {
  const path = `${url}/client/v4/accounts/any/d1/database/${database}/raw`;
  const { result, errors } = await (
    await fetch(path, { method: "POST", headers: { "tidemark-deadline": "60s" }, body: JSON.stringify({ sql }) })
  ).json();
  if (errors.length > 0) throw new Error(errors[0].message);
  return result.at(-1).results.rows;
}

/** Returns the start of a statement that has the numbers `i` from 1 to `last` in the table `n`. */
export const numbers = (last) => `WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${last})`;
