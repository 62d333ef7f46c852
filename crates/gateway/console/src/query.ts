// The desk: SQL in, rows out, and the session between.

import { go } from "./address.js";
import { type Ran, run } from "./api.js";
import { cluster, onDatabases, onLook } from "./cluster.js";
import { confirmAction } from "./confirm.js";
import { database, databaseId, onChoice, touch } from "./databases.js";
import { $, el, messageOf } from "./dom.js";
import { Editor } from "./editor.js";
import { count, counted, seqOf, short, time } from "./format.js";
import { draft, forgetPast, keepDraft, past, remember } from "./memory.js";
import { resultTable } from "./results.js";
import { schema, type Table } from "./schema.js";
import { explained, quoted } from "./sql.js";
import { takeCounts, withCounts, withoutWhere } from "./writes.js";

const HINT = "SELECT name FROM sqlite_schema";
const TABLES =
  "SELECT name, type FROM sqlite_schema WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite_%' ORDER BY name";
const SCHEMA_EVERY_MS = 5000;
const QUOTED_CHARACTERS_MAX = 300;

const isMac = /Mac|iPhone|iPad/.test(navigator.platform);
/** Newest bookmark of the session, by database: they mean nothing to another. */
const bookmarks = new Map<string, string>();
/** Ends the wait for what runs. */
let running: AbortController | undefined;
/** What the console has put into the editor by itself. */
let proposed = "";
/** Whether that is still there. */
let untouched = draft() === null;
const listeners: ((tables: Table[], failure?: string) => void)[] = [];
/** This counts the reads of the schema. Only the answer to the newest one is used. */
let schemaReads = 0;
let hasFailed = false;
/** The listeners have this schema, as JSON. It is empty while a read is under way. */
let announced = "";
let watched = { seq: -1, at: 0 };
/** Each name's UUID tells when another database has taken the name. */
const ids = new Map<string, string>();
/** Until it is known what databases there are, or that this cannot be known now. */
const looked = new Promise<void>((done) => {
  onDatabases(done);
  onLook(done);
});

const editor = new Editor($("editor"), {
  label: "SQL",
  text: draft() ?? "",
  hint: HINT,
  run: () => void execute(),
  changed: (text: string) => {
    // What the console proposes is no draft.
    if (!untouched || text !== proposed) keepDraft(text);
    if (text !== proposed) untouched = false;
  },
});
/** Puts the full editor in the place of the plain one. */
export const grow = (): Promise<void> => editor.grow();
$("run-key").textContent = isMac ? "⌘↩" : "Ctrl ↩";
$("run").addEventListener("click", () => void execute());
$("explain").addEventListener("click", () => void execute(explained));
$("stop").addEventListener("click", () => running?.abort());
$("new-session").addEventListener("click", () => forgetSession(database() ?? ""));
$("copy-bookmark").addEventListener("click", async () => {
  const button = $("copy-bookmark");
  try {
    await navigator.clipboard.writeText(bookmarks.get(database() ?? "") ?? "");
    button.textContent = "Copied";
  } catch {
    getSelection()?.selectAllChildren($("bookmark"));
    button.textContent = "Selected";
  }
  setTimeout(() => (button.textContent = "Copy"), 1500);
});
onChoice((name: string) => {
  for (const id of ["answer", "results"]) $(id).replaceChildren();
  showBookmark();
  void describe(name);
});
onLook(() => {
  const name = database() ?? "";
  const [id, known] = [databaseId(), ids.get(name)];
  if (id === known) return void watchSchema(name);
  // The open database has appeared, or was deleted or replaced.
  if (known) forgetSession(name);
  if (id) ids.set(name, id);
  if (known || hasFailed) refresh();
});

/** Has `listener` know the tables of the database, whenever they may have changed. */
export function onSchema(listener: (typeof listeners)[number]): void {
  listeners.push(listener);
}

/** What a read in the session of `name` asks for. */
export const inSession = (name: string): string => bookmarks.get(name) ?? "first-unconstrained";

/** Puts the newest state of `name` that somebody here has seen into the session. */
export function saw(name: string, bookmark: string | null): void {
  if (!bookmark) return;
  const known = bookmarks.get(name);
  // A position never goes back, but answers may arrive out of turn.
  if (!known || bookmark > known) bookmarks.set(name, bookmark);
  showBookmark();
}

export function forgetSession(name: string): void {
  bookmarks.delete(name);
  ids.delete(name);
  showBookmark();
}

/** Puts `sql` into the editor. */
export function edit(sql: string): void {
  untouched = false;
  editor.text = sql;
  go({ page: "query", database: database() });
  editor.focus();
}

/** Runs what is chosen, or what `changed` makes of it. */
async function execute(changed = (sql: string) => sql): Promise<void> {
  const sql = editor.chosen.trim() || HINT;
  const answer = $("answer");
  if (!database()) {
    answer.replaceChildren("Waiting for the node…");
    await looked;
  }
  const name = database();
  if (running) return;
  if (!name) {
    answer.replaceChildren("There is no database yet: create one first.");
    return;
  }
  const sent = changed(sql);
  const sweeping = withoutWhere(sent).join("; ");
  if (!sweeping) return send(name, sql, sent);
  const shown = sweeping.length > QUOTED_CHARACTERS_MAX ? `${sweeping.slice(0, QUOTED_CHARACTERS_MAX)}…` : sweeping;
  confirmAction({
    verb: "Change",
    object: "every row",
    text: `Without a WHERE, this applies to every row of its table in ${name}: ${shown}`,
    act: async () => void send(name, sql, sent),
  });
  // The Enter of Ctrl+Enter must not answer the question too.
  $("confirm-cancel").focus();
}

/** Runs `sent` and shows the answer. `sql` is what the user wrote. */
async function send(name: string, sql: string, sent: string): Promise<void> {
  const answer = $("answer");
  untouched = false;
  running = new AbortController();
  setRunning(true);
  remember(name, sql);
  answer.classList.remove("bad");
  const waiting = setTimeout(() => answer.replaceChildren("Running…"), 250);
  const contract = $<HTMLSelectElement>("contract").value;
  const bookmark = contract === "session" ? inSession(name) : contract;
  try {
    const done = await run(name, withCounts(sent), { bookmark, stop: running.signal });
    done.results = takeCounts(sent, done.results);
    clearTimeout(waiting);
    saw(name, done.bookmark);
    answer.replaceChildren(...told(done));
    const several = done.results.length > 1;
    $("results").replaceChildren(
      ...done.results.map((result, at) => resultTable(name, result, several ? at + 1 : null)),
    );
    if (done.results.some(({ meta }) => meta?.changed_db)) {
      touch();
      void describe(name);
    }
  } catch (error) {
    clearTimeout(waiting);
    answer.classList.add("bad");
    answer.replaceChildren(messageOf(error));
    $("results").replaceChildren();
  } finally {
    running = undefined;
    setRunning(false);
  }
}

function setRunning(runs: boolean): void {
  for (const id of ["run", "explain"]) $<HTMLButtonElement>(id).disabled = runs;
  $("stop").hidden = !runs;
}

/** How it went, in a line. */
function told({ results, took, servedBy, bookmark }: Ran): HTMLElement[] {
  const rows = results.reduce((sum, { results }) => sum + (results?.rows?.length ?? 0), 0);
  const changed = results.reduce((sum, { meta }) => sum + (meta?.changes ?? 0), 0);
  const sql = results.reduce((sum, { meta }) => sum + (meta?.timings?.sql_duration_ms ?? meta?.duration ?? 0), 0);
  const parts = [counted(rows, "row")];
  if (changed > 0) parts.push(`${counted(changed, "row")} changed`);
  parts.push(`${time(sql)} of SQL`, `${time(took)} there and back`);
  const said = parts.map((text) => el("span", {}, text));
  if (servedBy) {
    const { region, role, node } = servedBy;
    said.push(el("span", {}, "answered by ", el("b", {}, `${region} ${role}`), " ", el("code", {}, short(node))));
  }
  if (bookmark) said.push(el("span", {}, `at ${count(seqOf(bookmark))}`));
  return said;
}

function showBookmark(): void {
  const bookmark = bookmarks.get(database() ?? "");
  const shown = $("bookmark");
  shown.textContent = bookmark ?? "none yet";
  shown.classList.toggle("hint", !bookmark);
  for (const id of ["copy-bookmark", "new-session"]) $<HTMLButtonElement>(id).disabled = !bookmark;
}

/** Looks again what tables there are. */
export function refresh(): void {
  const name = database();
  if (name) void describe(name);
}

/** Notices when another client changes the schema. A database without new commits gets no query. */
async function watchSchema(name: string): Promise<void> {
  const seq = cluster.databases.find((known) => known.name === name)?.position?.seq ?? watched.seq;
  if (!announced || seq === watched.seq || Date.now() - watched.at < SCHEMA_EVERY_MS) return;
  watched = { seq, at: Date.now() };
  const read = schemaReads;
  const tables = await schema(name, { bookmark: inSession(name) }).catch(() => null);
  if (tables && read === schemaReads && JSON.stringify(tables) !== announced) refresh();
}

/** Reads what tables there are, to complete their names and to have something to run. */
async function describe(name: string): Promise<void> {
  if (name !== database()) return;
  hasFailed = false;
  announced = "";
  schemaReads += 1;
  const read = schemaReads;
  // Opening a page may ask several times at once.
  await Promise.resolve();
  if (read !== schemaReads) return;
  try {
    const tables = await schema(name, { bookmark: inSession(name) });
    if (read !== schemaReads) return;
    announced = JSON.stringify(tables);
    editor.schema = Object.fromEntries(tables.map((table) => [table.name, table.columns.map((column) => column.name)]));
    const [first] = tables;
    if (untouched) {
      proposed = first ? `SELECT * FROM ${plain(first.name)} LIMIT 20` : TABLES;
      editor.text = proposed;
    }
    for (const listener of listeners) listener(tables);
  } catch (error) {
    if (read !== schemaReads) return;
    hasFailed = true;
    for (const listener of listeners) listener([], messageOf(error));
  }
}

function plain(name: string): string {
  return /^[A-Za-z_]\w*$/.test(name) ? name : quoted(name);
}

// What was run before.

const dialog = $<HTMLDialogElement>("recent-dialog");
const wanted = $<HTMLInputElement>("recent-search");

function showPast(): void {
  const words = wanted.value.toLowerCase();
  const found = past().filter(({ sql }) => sql.toLowerCase().includes(words));
  const entry = ({ sql, database, at }: (typeof found)[number]) => {
    const onclick = () => {
      dialog.close();
      edit(sql);
    };
    const when = new Date(at).toLocaleString();
    return el("li", {}, el("button.past", { type: "button", onclick }, el("code", {}, sql), `${database}, ${when}`));
  };
  const none = el("li.hint", {}, words ? "Nothing that was run has this in it." : "Nothing was run yet.");
  $("recent").replaceChildren(...(found.length > 0 ? found.map(entry) : [none]));
}

$("recent-button").addEventListener("click", () => {
  wanted.value = "";
  showPast();
  dialog.showModal();
});
wanted.addEventListener("input", showPast);
$("recent-close").addEventListener("click", () => dialog.close());
$("recent-forget").addEventListener("click", () => {
  forgetPast();
  showPast();
});
