// node test/pictures.mjs URL PROGRAM FOLDER: the pictures of the console in docs/images. tests/tests/clients/console.rs has the cluster.
//
// It writes and reads for a minute first, so that there is something to be seen.

import { runSql, text, visit } from "./browser.mjs";
import { cells, elsewhere, numbers, openPage, openTable, shows } from "./steps.mjs";

const [url, program, folder] = process.argv.slice(2);
const SECONDS = 75;
const QUERY = `SELECT city, count(DISTINCT orders.id) AS orders, round(sum(quantity * cents) / 100.0, 2) AS revenue
FROM customers
JOIN orders ON orders.customer = customers.id
JOIN order_lines ON order_id = orders.id
JOIN products ON products.id = product
GROUP BY city ORDER BY revenue DESC LIMIT 6`;

const ask = (sql) =>
  fetch(`${url}/client/v4/accounts/any/d1/database/sample/query`, {
    method: "POST",
    headers: { "content-type": "application/json", "x-d1-bookmark": "first-unconstrained" },
    body: JSON.stringify({ sql }),
  });

/** Some life: a write or two a second, and reads. */
async function live(until) {
  for (let turn = 0; Date.now() < until; turn += 1) {
    const wave = 1 + Math.sin(turn / 40);
    if (turn % 3 === 0) await ask(`UPDATE customers SET joined = date('now', '-${turn} days') WHERE id = ${1 + (turn % 90)}`);
    for (let read = 0; read < 4 * wave; read += 1) await ask("SELECT count(*) FROM orders WHERE customer = 7");
    await new Promise((done) => setTimeout(done, 150));
  }
}

await visit(url, { program }, async (page) => {
  await page.setViewportSize({ width: 1440, height: 860 });
  await live(Date.now() + SECONDS * 1000);
  await page.screenshot({ path: `${folder}/console-cluster.png` });
});

await elsewhere(
  url,
  "sample",
  `CREATE TABLE shipments (id INTEGER PRIMARY KEY, order_id INTEGER REFERENCES orders, recipient TEXT, city TEXT,
     status TEXT, kilos REAL, arrived TEXT);
   ${numbers(1e6)} INSERT INTO shipments
   SELECT i, 1 + i * 37 % 500, name, city, iif(i % 5, 'delivered', 'in transit'), i * 2731 % 4000 / 100.0,
     iif(i % 5, datetime(1700000000 + i * 97, 'unixepoch'), NULL)
   FROM n CROSS JOIN customers ON customers.id = 1 + i * 7 % 90`,
);

async function take(page, name) {
  await page.focus("main");
  await page.screenshot({ path: `${folder}/console-${name}.png` });
}

await visit(url, { program, width: 1440, height: 900 }, async (page) => {
  await openTable(page, "shipments");
  await shows(page, "#page", "of 1,000,000");
  await page.click(cells(4, 5));
  await page.keyboard.type("returned\n");
  await page.getByLabel("Select row 9", { exact: true }).click();
  await page.click("#rows-delete");
  await take(page, "table");
  await page.click("#unsaved-discard");
});

await visit(url, { program, height: 660, scheme: "dark", hash: "#query" }, async (page) => {
  await runSql(page, QUERY);
  await text(page, "#results tbody", (rows) => rows.length > 0);
  await take(page, "query");
});

await visit(url, { program, height: 660 }, async (page) => {
  for (let order = 1; order < 9; order += 1) {
    await ask(`SELECT status, arrived FROM shipments WHERE order_id = ${order} ORDER BY arrived DESC LIMIT 5`);
  }
  await openPage(page, "slow");
  await shows(page, ".suggestion", "CREATE INDEX");
  await take(page, "slow");
  await elsewhere(url, "sample", "DROP TABLE order_lines");
  await elsewhere(url, "sample", "UPDATE products SET cents = cents + 10 WHERE id < 13");
  // The list of tables does not follow the changes of other clients.
  await page.reload();
  await openPage(page, "history");
  await page.click('#timeline a:has-text("dropped table")');
  await shows(page, "#differences", "dropped");
  await take(page, "history");
});
