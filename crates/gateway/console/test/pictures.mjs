// node test/pictures.mjs URL PROGRAM FOLDER: the pictures of the console in docs/images. tests/tests/clients/console.rs has the cluster.
//
// It writes and reads for a minute first, so that there is something to be seen.

import { runSql, text, visit } from "./browser.mjs";

const [url, program, folder] = process.argv.slice(2);
const SECONDS = 75;
/** Pixels of the bar that stays at the window's upper edge. */
const BAR = 57;
const QUERY = `SELECT city, count(DISTINCT orders.id) AS orders, round(sum(quantity * cents) / 100.0, 2) AS revenue
FROM customers
JOIN orders ON orders.customer = customers.id
JOIN order_lines ON order_id = orders.id
JOIN products ON products.id = product
GROUP BY city ORDER BY revenue DESC LIMIT 6`;

/** Some life: a write or two a second, and reads. */
async function live(until) {
  const ask = (sql) =>
    fetch(`${url}/client/v4/accounts/any/d1/database/sample/query`, {
      method: "POST",
      headers: { "content-type": "application/json", "x-d1-bookmark": "first-unconstrained" },
      body: JSON.stringify({ sql }),
    });
  for (let turn = 0; Date.now() < until; turn += 1) {
    const wave = 1 + Math.sin(turn / 40);
    if (turn % 3 === 0) await ask(`UPDATE customers SET joined = date('now', '-${turn} days') WHERE id = ${1 + (turn % 90)}`);
    for (let read = 0; read < 4 * wave; read += 1) await ask("SELECT count(*) FROM orders WHERE customer = 7");
    await new Promise((done) => setTimeout(done, 150));
  }
}

await visit(url, { program }, async (page) => {
  await page.setViewportSize({ width: 1280, height: 800 });
  await live(Date.now() + SECONDS * 1000);
  await page.screenshot({ path: `${folder}/console-cluster.png` });
});

await visit(url, { program, scheme: "dark" }, async (page) => {
  await page.locator("#table-names button", { hasText: "customers" }).click();
  await runSql(page, QUERY);
  await text(page, "#results tbody", (rows) => rows.length > 0);
  await text(page, "#rows tbody", (rows) => rows.length > 0);
  await live(Date.now() + 20_000);
  // The bar at the window's upper edge, the query, and the beginning of what is below it.
  const { height } = await page.locator("#query").boundingBox();
  await page.setViewportSize({ width: 1280, height: Math.round(BAR + height + 480) });
  await page.evaluate((bar) => {
    document.activeElement.blur();
    scrollTo({ top: document.getElementById("query").offsetTop - bar, behavior: "instant" });
  }, BAR);
  await page.screenshot({ path: `${folder}/console-query.png` });
});
