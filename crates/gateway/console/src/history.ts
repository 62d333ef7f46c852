// The history page compares a past state with the present, restores it, undoes that, or creates a branch.

import { address, go, href, onAddress } from "./address.js";
import { ApiError, ask, databasePath, OPEN_ENDED, PATIENT, post } from "./api.js";
import { onDatabases } from "./cluster.js";
import { confirmAction } from "./confirm.js";
import { openCreated } from "./create.js";
import { database, databaseId, touch } from "./databases.js";
import { $, attempt, el, messageOf, say } from "./dom.js";
import { counted } from "./format.js";
import { momentParam, shortBookmark } from "./moment.js";
import { onPage } from "./navigation.js";
import { refresh, saw } from "./query.js";
import { showRevert } from "./revert.js";
import { drawTimeline, loadTimeline } from "./timeline.js";

/** This is what `GET …/time_travel/preview` says of a table, an index, a view or a trigger. */
interface Difference {
  type: string;
  name: string;
  schema: "same" | "changed" | "only_now" | "only_then";
  rows_only_now: number;
  rows_only_then: number;
  rows_changed: number;
}

interface Preview {
  differences: Difference[];
  /** The rows of these tables could not be compared. */
  uncounted?: string[];
  /** In these tables, more rows may be changed than were counted. */
  uncounted_updates?: string[];
}

const moment = $<HTMLInputElement>("moment");
const picker = $<HTMLInputElement>("moment-picker");
const branchName = $<HTMLInputElement>("branch-name");
/** A restore or a branch uses the bookmark that was compared, because `5m ago` moves. */
let chosen: string | null = null;
let comparing: AbortController | undefined;
/** The timeline shows this database. */
let listed: string | null = null;

/** Under this key the tab keeps the bookmark that undoes the last restore. */
const undoKey = () => `tidemark-undo-${databaseId()}`;

function pick(at: string): void {
  go({ page: "history", database: database(), params: new URLSearchParams(at ? { at } : {}) });
}

function open(): void {
  const name = database();
  const at = address().params.get("at") ?? "";
  if (listed !== name || !at) void loadTimeline();
  else drawTimeline();
  listed = name;
  comparing?.abort();
  chosen = null;
  moment.value = at;
  $("comparison").hidden = true;
  $("branch").hidden = at !== "";
  for (const id of ["moment-notice", "branch-notice"]) say($(id), "");
  say($("branch-title"), "Branch from the present state");
  showUndo();
  showRevert();
  if (name && at) void compare(name, at);
}

function showUndo(): void {
  const before = sessionStorage.getItem(undoKey());
  $("restored").hidden = !before;
  if (before) say($("restored-text"), `${database()} was restored. Before that, it was at ${shortBookmark(before)}.`);
}

async function compare(name: string, at: string): Promise<void> {
  comparing = new AbortController();
  const stop = comparing.signal;
  const get = async (route: string, params: Record<string, string>) =>
    (
      await ask(databasePath(name, `/time_travel/${route}?${new URLSearchParams(params)}`), {
        ...(route === "preview" ? OPEN_ENDED : PATIENT),
        stop,
      })
    ).result;
  const note = (text: string) => el("li.hint", {}, text);
  try {
    const param = momentParam(at);
    const bookmark: string = param.bookmark ?? (await get("bookmark", param)).bookmark;
    // A large database may take too long to compare. It can still be restored or branched.
    chosen = bookmark;
    say($("comparison-title"), `What changed since bookmark ${shortBookmark(bookmark)}`);
    say($("branch-title"), `Branch from bookmark ${shortBookmark(bookmark)}`);
    $("differences").replaceChildren(note("Comparing…"));
    $("comparison").hidden = $("branch").hidden = false;
    $("comparison").scrollIntoView({ block: "nearest" });
    const preview: Preview = await get("preview", { bookmark });
    const found = preview.differences;
    found.sort((a, b) => Number(b.type === "table") - Number(a.type === "table"));
    const items = found.map((difference) => item(name, bookmark, difference, preview));
    $("differences").replaceChildren(...(items.length > 0 ? items : [note("Nothing has changed.")]));
  } catch (error) {
    if (stop.aborted) return;
    $("differences").replaceChildren(note("The states could not be compared."));
    say($("moment-notice"), messageOf(error));
  }
}

function item(
  database: string,
  at: string,
  { type, name, schema, ...rows }: Difference,
  { uncounted = [], uncounted_updates = [] }: Preview,
): HTMLElement {
  const definition = {
    same: null,
    changed: el("span.tag", {}, `${type} altered`),
    only_now: el("span.tag.good", {}, `new ${type}`),
    only_then: el("span.tag.bad", {}, `${type} dropped`),
  };
  const tag = (kind: string, number: number, verb: string) =>
    number > 0 ? el(kind, {}, `${counted(number, "row")} ${verb}`) : null;
  const past = href({ page: "tables", database, table: name, params: new URLSearchParams({ at }) });
  return el(
    "li",
    {},
    el("b", {}, name),
    definition[schema],
    tag("span.tag.good", rows.rows_only_now, "added"),
    tag("span.tag.bad", rows.rows_only_then, "deleted"),
    tag("span.tag", rows.rows_changed, "changed"),
    uncounted.includes(name) ? el("span.tag", {}, "rows could not be counted") : null,
    uncounted_updates.includes(name) ? el("span.tag", {}, "changes of renamed or replaced columns not counted") : null,
    type === "table" && schema !== "only_now" ? el("a", { href: past }, "Rows as they were") : null,
  );
}

function askToRestore(bookmark: string | null, text: string): void {
  const name = database();
  if (!name || !bookmark) return;
  const key = undoKey();
  const act = async () => {
    const path = databasePath(name, `/time_travel/restore?${new URLSearchParams({ bookmark })}`);
    const done = await post<{ bookmark: string; previous_bookmark: string }>(path, {}, OPEN_ENDED).catch((error) => {
      if (!(error instanceof ApiError && error.mayHaveRun)) throw error;
      throw new Error(`${error.message}. The restore may have taken effect: reload the page and compare again.`);
    });
    if (done.bookmark !== done.previous_bookmark) sessionStorage.setItem(key, done.previous_bookmark);
    saw(name, done.bookmark);
    touch();
    refresh();
    pick("");
    $("restored").scrollIntoView({ block: "nearest" });
  };
  confirmAction({ verb: "Restore", object: `${name} to bookmark ${shortBookmark(bookmark)}`, text, act });
}

onPage("history", open);
onDatabases(showUndo);
onAddress(() => {
  if (address().page !== "history") listed = null;
});
$("moment-form").addEventListener("submit", (event) => {
  event.preventDefault();
  pick(moment.value.trim());
});
for (const button of $("moment-presets").querySelectorAll("button")) {
  button.addEventListener("click", () => pick(button.textContent ?? ""));
}
picker.addEventListener("input", () => {
  moment.value = picker.value.replace("T", " ");
});
$("restore").addEventListener("click", () =>
  askToRestore(chosen, "This undoes every later write, in all tables. You can undo the restore."),
);
$("undo").addEventListener("click", () =>
  askToRestore(sessionStorage.getItem(undoKey()), "This undoes the last restore, and every write since then."),
);
$("branch").addEventListener("submit", (event) => {
  event.preventDefault();
  const source = database();
  if (!source) return;
  void attempt($("branch-create"), $("branch-notice"), async () => {
    const name = branchName.value.trim();
    await post(databasePath(source, "/branch"), { name, bookmark: chosen ?? undefined }, OPEN_ENDED);
    branchName.value = "";
    openCreated(name);
  });
});
