// The operator's commands list, bill, suspend and erase customers.

import { connect } from "tidemark-client";
import { admin, adminToken, PREFIX, url } from "./cluster.js";

/** A row costs 0.01 cents to read and 0.1 cents to write. A name can pass to another customer, so this groups by UUID. */
const BILL = `
  SELECT name, uuid, sum(rows_read) AS rows_read, sum(rows_written) AS rows_written,
    (sum(rows_read) + 10 * sum(rows_written) + 99) / 100 AS cents
  FROM usage WHERE name GLOB ? AND substr(day, 1, 7) = ? GROUP BY uuid ORDER BY name`;

const [command, argument = ""] = process.argv.slice(2);
const database = PREFIX + argument;

if (command === "list") {
  for (const { name } of await admin.listDatabases(`${PREFIX}*`)) console.log(name.slice(PREFIX.length));
} else if (command === "bill" && /^\d{4}-\d\d$/.test(argument)) {
  const usage = connect({ url, database: "usage", token: adminToken });
  const { results } = await usage.prepare(BILL).bind(`${PREFIX}*`, argument).all();
  for (const line of results) console.log(JSON.stringify(line));
} else if (command === "suspend" && argument) {
  await admin.setAccess(database, "read");
  console.log(`${argument} can only read now.`);
} else if (command === "resume" && argument) {
  await admin.setAccess(database, "full");
  console.log(`${argument} can write again.`);
} else if (command === "erase" && argument) {
  // A branch has a copy of the customer's notes, so it must go too.
  const { erased } = await admin.eraseDatabase(database, { branches: "erase" });
  for (const { name, uuid } of erased) console.log(`${name} (${uuid}) is erased.`);
} else {
  console.error("The commands are: list, bill YYYY-MM, suspend NAME, resume NAME and erase NAME.");
  process.exitCode = 2;
}
