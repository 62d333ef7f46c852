// node test/late.mjs URL PROGRAM: on a slow line CodeMirror comes late. Until then the plain field does its work, and what was
// typed goes over.

import { press, text, visit } from "./browser.mjs";
import { createDatabase, openPage } from "./steps.mjs";

const [url, program] = process.argv.slice(2);

let arrive;
const arrival = new Promise((done) => (arrive = done));
const late = (page) =>
  page.route("**/console/codemirror.js", async (route) => {
    await arrival;
    await route.continue();
  });
await visit(url, { program, prepare: late }, async (page) => {
  await createDatabase(page, "pier");
  await openPage(page, "query");
  await page.locator("#sql").fill("SELECT 6 * 7 AS n");
  await page.keyboard.press("ControlOrMeta+Enter");
  await text(page, "#results tbody", (rows) => rows === "42");
  await press(page.locator("#recent-button"));
  await press(page.locator("#recent li button").first());
  for (let moves = 0; moves < "7 AS n".length; moves += 1) await page.keyboard.press("ArrowLeft");
  arrive();
  await text(page, "#editor .cm-content", (sql) => sql === "SELECT 6 * 7 AS n");
  await page.keyboard.type("1");
  await page.keyboard.press("ControlOrMeta+Enter");
  await text(page, "#results tbody", (rows) => rows === "102");
});
