// Creates an empty database. The history page creates branches.

import { go } from "./address.js";
import { databasesPath, post } from "./api.js";
import { expect } from "./databases.js";
import { $, attempt } from "./dom.js";
import { forgetSession } from "./query.js";

const name = $<HTMLInputElement>("new-name");

/** Opens a database that was just created. A deleted one may have had its name, and left a bookmark. */
export function openCreated(database: string): void {
  forgetSession(database);
  go({ page: "tables", database });
  expect(database);
}

$("new-database").addEventListener("submit", (event) => {
  event.preventDefault();
  void attempt($("new-create"), $("new-database-notice"), async () => {
    const created = await post<{ name: string }>(databasesPath(), { name: name.value.trim() });
    name.value = "";
    openCreated(created.name);
  });
});
