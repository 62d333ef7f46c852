// Changes the setting `reads` of the open database. The list of databases shows it.

import { ask, databasePath } from "./api.js";
import { database, touch } from "./databases.js";
import { $, attempt } from "./dom.js";

$("reads-form").addEventListener("submit", (event) => {
  event.preventDefault();
  void attempt($("reads-set"), $("reads-notice"), async () => {
    const [name, reads] = [database(), $<HTMLSelectElement>("reads-value").value];
    if (!name) throw new Error("Open a database first.");
    const sent = { method: "PATCH", headers: { "content-type": "application/json" }, body: JSON.stringify({ reads }) };
    const { result } = await ask(databasePath(name, ""), sent);
    if ((result.reads ?? "session") !== reads) throw new Error("The leader runs a version before 0.4.0: upgrade it.");
    touch();
  });
});
