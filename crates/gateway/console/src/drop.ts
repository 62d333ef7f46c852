// Nothing is dropped before its name was typed.

import { ApiError, ask, databasesPath } from "./api.js";
import { cluster } from "./cluster.js";
import { database, onChoice } from "./databases.js";
import { $, say } from "./dom.js";

const dialog = $<HTMLDialogElement>("drop-dialog");
const field = $<HTMLInputElement>("drop-name");
const button = $<HTMLButtonElement>("drop-do");
let asked: Dropped | undefined;

export interface Dropped {
  /** What it is: `table`, `database`. */
  kind: string;
  name: string;
  /** What goes with it. */
  text: string;
  drop: () => Promise<unknown>;
}

/** Asks for the name, and then drops it. */
export function askToDrop(wanted: Dropped): void {
  asked = wanted;
  say($("drop-title"), `Drop the ${wanted.kind} ${wanted.name}?`);
  say($("drop-text"), wanted.text);
  say($("drop-notice"), "");
  field.value = "";
  button.disabled = true;
  dialog.showModal();
  field.focus();
}

field.addEventListener("input", () => {
  button.disabled = field.value !== asked?.name;
});
$("drop-cancel").addEventListener("click", () => dialog.close());
$("drop-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  if (asked === undefined || field.value !== asked.name) return;
  button.disabled = true;
  try {
    await asked.drop();
    dialog.close();
  } catch (error) {
    button.disabled = false;
    say($("drop-notice"), error instanceof ApiError ? error.message : String(error));
  }
});

const idOf = (name: string): string => cluster.databases.find((known) => known.name === name)?.uuid ?? "unknown";

onChoice((name: string) => say($("drop-chosen"), name));
$("drop-database").addEventListener("click", () => {
  const name = database();
  if (!name) return;
  askToDrop({
    kind: "database",
    name,
    text: `All its tables and rows go with it, at every node. To have it undeleted, keep its id: ${idOf(name)}`,
    drop: () => ask(databasesPath(`/${encodeURIComponent(name)}`), { method: "DELETE" }),
  });
});
