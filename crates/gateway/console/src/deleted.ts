// Deletes databases, lists the deleted ones, and undeletes them.

import { ask, databasePath, databasesPath, OPEN_ENDED, postForAnswer } from "./api.js";
import { confirmAction } from "./confirm.js";
import { openCreated } from "./create.js";
import { $, attempt, el, messageOf, say } from "./dom.js";
import type { Database } from "./listing.js";
import { localTime } from "./moment.js";
import { onPage } from "./navigation.js";
import { forgetSession } from "./query.js";

interface Deleted {
  uuid: string;
  name: string;
  deleted_at?: string;
}

const notice = $("deleted-notice");

onPage("databases", list);

/** Asks, deletes the database, and then calls `deleted`. */
export function confirmDeletion(found: Database, deleted: () => void): void {
  confirmAction({
    verb: "Delete",
    object: `the database ${found.name}`,
    name: found.name,
    text: `It disappears at every node. You can undelete it while its history is kept. Its id: ${found.uuid}`,
    act: async () => {
      const answer = await ask(databasePath(found.uuid), { method: "DELETE" });
      forgetSession(found.name);
      deleted();
      await list();
      const warning = warningOf(answer);
      if (warning) say(notice, `${found.name} is deleted, but ${warning}.`);
    },
  });
}

const warningOf = ({ text }: { text: string }): string | undefined => JSON.parse(text).messages[0]?.message;

async function list(): Promise<void> {
  try {
    const listed: Deleted[] = (await ask(databasesPath("?deleted=true&per_page=1000"))).result;
    // A node of an earlier release ignores the parameter, and lists the databases that exist.
    const items = listed.filter(({ deleted_at }) => deleted_at).map(item);
    say(notice, "");
    $("deleted").replaceChildren(...(items.length > 0 ? items : [el("li.hint", {}, "There are none.")]));
  } catch (error) {
    say(notice, messageOf(error));
  }
}

function item({ uuid, name, deleted_at = "" }: Deleted): HTMLElement {
  const field = el("input", { "aria-label": `New name for ${name}`, placeholder: "New name (optional)" });
  const button = el("button", { type: "submit", "aria-label": `Undelete ${name}` }, "Undelete");
  const onsubmit = (event: Event) => {
    event.preventDefault();
    void attempt(button, notice, async () => {
      const body = { new_name: field.value.trim() || undefined };
      const answer = await postForAnswer(databasePath(uuid, "/undelete"), body, OPEN_ENDED);
      const warning = warningOf(answer);
      if (warning) say(notice, `The undeletion is done, but ${warning}.`);
      else openCreated(answer.result.name);
    });
  };
  const when = el("span.detail", { title: uuid }, `deleted ${localTime(new Date(deleted_at))}`);
  return el(
    "li",
    {},
    el("div", {}, el("b", {}, name), when),
    el("form.joined", { onsubmit, "data-needs": "administer" }, field, button),
  );
}
