// node test/cells.mjs URL PROGRAM: the console at the home in ENAM. Cell 1 is in WEUR, and has the database `far`.

import { check, have, visit } from "./browser.mjs";
import { elsewhere, openPage, openTable, reads, rowIs, shows } from "./steps.mjs";

const [url, program] = process.argv.slice(2);
await elsewhere(url, "far", "CREATE TABLE towns (name); INSERT INTO towns VALUES ('Ghent')");

await visit(url, { program }, async (page) => {
  await reads(page, "#nodes .group", "Cell 0 in ENAM, the home\nCell 1 in WEUR");
  await reads(page, '.station[data-region="WEUR"] .figure', "cell 1: leads");
  await openTable(page, "towns");
  await rowIs(page, 1, "Ghent");

  // A small database moves too fast to be watched.
  await page.route(/\/move$/, async (route) => {
    const json = await (await route.fetch()).json();
    if (json.result?.state === "none") {
      Object.assign(json.result, { state: "copying", to_region: "ENAM", copied_bytes: 10240, total_bytes: 40960 });
    }
    await route.fulfill({ json });
  });
  await openPage(page, "databases");
  await shows(page, ".place", "WEUR, cell 1, moving to ENAM");
  check((await page.$eval(".place progress", (bar) => bar.position)) === 0.25, "a quarter is copied");
  await have("move");
  await reads(page, ".place", "ENAM, cell 0");

  await openPage(page, "cluster");
  await have("kill");
  await shows(page, "#nodes .group", "Cell 1 in WEUR, away");
  await reads(page, "#state", "No leader answers in cell 1");
});
