// Previews the revert of the transaction that was picked in the history, and commits it.

import { address, go } from "./address.js";
import { ApiError, databasePath, OPEN_ENDED, post } from "./api.js";
import { confirmAction } from "./confirm.js";
import { database, touch } from "./databases.js";
import { $, attempt, el, refill, say } from "./dom.js";
import { counted } from "./format.js";
import { shortBookmark } from "./moment.js";
import { refresh, saw } from "./query.js";

/** This is the answer of `POST …/time_travel/revert_preview`. */
interface Preview {
  bookmark: string;
  later_transactions: number;
  tables: RevertedTable[];
  notes: string[];
}

interface Reverted {
  bookmark: string;
  rows?: { kept: number };
}

interface RevertedTable extends Record<"inserted" | "updated" | "deleted" | "kept" | "overwritten", number> {
  name: string;
  schema?: "created" | "dropped";
  conflicts: { key: string; reason: string }[];
}

const conflicts = $<HTMLSelectElement>("revert-conflicts");
/** The request that the shown preview has tried. */
let previewed: { transaction: string; conflicts: string; previewed: string } | undefined;

/** The last revert that this page has committed, and what it did. */
let committed: { bookmark: string; text: string } | undefined;

const picked = () => address().params.get("transaction");

/** Shows the card for the picked transaction, without a preview: that makes other writes wait. */
export function showRevert(): void {
  const transaction = picked();
  previewed = undefined;
  $("revert").hidden = !transaction;
  $("revert-do").hidden = true;
  refill($("revert-tables"));
  say($("revert-notice"), "");
  if (committed?.bookmark === transaction) refill($("revert-tables"), el("li.hint", {}, committed.text));
  if (transaction) say($("revert-title"), `Undo only the transaction ${shortBookmark(transaction)}`);
}

async function preview(): Promise<void> {
  const [name, request] = [database(), { transaction: picked() ?? "", conflicts: conflicts.value }];
  if (!name) return;
  showRevert();
  const found = await post<Preview>(databasePath(name, "/time_travel/revert_preview"), request, OPEN_ENDED);
  if (name !== database() || request.transaction !== picked() || request.conflicts !== conflicts.value) return;
  const isStopped = request.conflicts === "stop" && found.tables.some(({ kept }) => kept > 0);
  const changes = found.tables.some((table) => table.schema || table.inserted + table.updated + table.deleted > 0);
  const later = `It keeps ${counted(found.later_transactions, "later transaction")}, and whatever those derived from the wrong values.`;
  const last = isStopped
    ? "Choose what happens to the conflicts."
    : changes
      ? later
      : "No row is left that could go back.";
  refill(
    $("revert-tables"),
    ...found.tables.map(item),
    ...[...found.notes, last].map((text) => el("li.hint", {}, text)),
  );
  previewed = { ...request, previewed: found.bookmark };
  $("revert-do").hidden = isStopped || !changes;
}

function item(table: RevertedTable): HTMLElement {
  const tag = (kind: string, count: number, noun: string, verb: string) =>
    count > 0 ? el(kind, {}, `${counted(count, noun)} ${verb}`) : null;
  return el(
    "li",
    {},
    el("b", {}, table.name),
    table.schema ? el("span.tag", {}, `will be ${table.schema}`) : null,
    tag("span.tag.good", table.inserted, "row", "to insert"),
    tag("span.tag", table.updated, "row", "to update"),
    tag("span.tag.bad", table.deleted, "row", "to delete"),
    tag("span.tag.bad", table.kept, "conflict", "left"),
    tag("span.tag.bad", table.overwritten, "conflict", "overwritten"),
    ...table.conflicts.map(({ key, reason }) => el("p.hint", {}, `${key}: ${reason}`)),
  );
}

function askToRevert(): void {
  const [name, request] = [database(), previewed];
  if (!name || !request) return;
  const act = async () => {
    const path = databasePath(name, "/time_travel/revert");
    const done = await post<Reverted>(path, request, OPEN_ENDED).catch((error) => {
      if (!(error instanceof ApiError && error.mayHaveRun)) throw error;
      throw new Error(`${error.message}. The revert may have taken effect: reload the page and look at the history.`);
    });
    const left = done.rows ? `, and left ${counted(done.rows.kept, "conflict")}` : "";
    committed = { bookmark: done.bookmark, text: `The revert has committed${left}. You can undo it here.` };
    saw(name, done.bookmark);
    touch();
    refresh();
    go({ page: "history", database: name, params: new URLSearchParams({ transaction: done.bookmark }) });
  };
  const text = "The revert is one more transaction, which you can revert in turn.";
  confirmAction({ verb: "Revert", object: `the transaction ${shortBookmark(request.transaction)}`, text, act });
}

conflicts.addEventListener("change", showRevert);
$("revert-preview").addEventListener("click", () => attempt($("revert-preview"), $("revert-notice"), preview));
$("revert-do").addEventListener("click", askToRevert);
