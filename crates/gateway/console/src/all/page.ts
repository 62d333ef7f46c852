// The page of all databases. The browser holds the whole list, and draws one page of it.

import { address, amend, href } from "../address.js";
import { $, attempt, el, icon, refill, say } from "../dom.js";
import { bytes, count, counted } from "../format.js";
import { onPage } from "../navigation.js";
import { Check, type State } from "./check.js";
import { listNames, matches, type Named, type Names } from "./names.js";
import { noUsage, readUsage } from "./usage.js";

const PAGE_ROWS = 100;
const PROGRESS_EVERY_MS = 500;
/** Drawing the rows more often would slow a check down. */
const ROWS_EVERY_MS = 3000;
/** The states in the order in which they are sorted, with their words. */
const STATES: Record<State, string> = {
  behind: "behind",
  unread: "could not be read",
  current: "current",
  unchecked: "not checked",
};

interface Column {
  /** Its name in the address. */
  id: string;
  title: string;
  /** A database without a value comes last in both directions. The list is in the order of names already. */
  value: (database: Named, index: number) => number | string | undefined;
  /** Only a column of figures has this. */
  format?: (value: number) => string;
}

const sum = (id: string, title: string, index: number): Column => ({
  id,
  title,
  value: ({ uuid }) => (usage.sums ? (usage.sums.get(uuid)?.[index] ?? 0) : undefined),
  format: count,
});
const BY_NAME: Column = { id: "name", title: "Database", value: (_, index) => index };
const COLUMNS: Column[] = [
  BY_NAME,
  { id: "size", title: "Size", value: ({ uuid }) => usage.sizes.get(uuid), format: bytes },
  sum("reads", "Reads", 0),
  sum("writes", "Writes", 1),
  sum("rows-read", "Rows read", 2),
  sum("rows-written", "Rows written", 3),
  { id: "migration", title: "Last migration", value: ({ uuid }) => lastMigration(uuid) },
  { id: "state", title: "State", value: ({ uuid }) => Object.keys(STATES).indexOf(check.stateOf(uuid)) },
];

const search = $<HTMLInputElement>("all-search");
const only = $<HTMLSelectElement>("all-only");
let names: Names | null = null;
let usage = noUsage("Reading the usage…");
let check = new Check([]);
/** The check is of the databases that this search matched. A later search does not change who is behind. */
let checkedSearch = "";
let isChecking = false;
let order = { column: BY_NAME, descending: false };
/** The index of the first row that is drawn. */
let first = 0;

const lastMigration = (uuid: string): string | undefined => [...(check.applied.get(uuid) ?? [])].at(-1);
const matching = (): Named[] => names?.databases.filter(({ name }) => matches(search.value.trim(), name)) ?? [];

onPage("all", () => {
  const { params } = address();
  search.value = params.get("search") ?? "";
  order = { column: COLUMNS.find(({ id }) => id === params.get("sort")) ?? BY_NAME, descending: params.has("desc") };
  draw();
  load();
});
search.addEventListener("input", select);
only.addEventListener("change", select);
$("all-refresh").addEventListener("click", load);
$("all-check").addEventListener("click", () => void checkMatching());
$("all-stop").addEventListener("click", () => check.stop());
$("all-before").addEventListener("click", () => turn(-PAGE_ROWS));
$("all-after").addEventListener("click", () => turn(PAGE_ROWS));

/** Reads the names and the usage, and draws each as soon as it arrives. */
function load(): void {
  void attempt($("all-refresh"), $("all-notice"), async () => {
    const reading = readUsage().then((read) => {
      usage = read;
      draw();
    });
    names = await listNames();
    draw();
    await reading;
  });
}

async function checkMatching(): Promise<void> {
  check = new Check(matching());
  checkedSearch = search.value.trim();
  isChecking = true;
  draw();
  $("all-stop").focus();
  const timers = [setInterval(drawCheck, PROGRESS_EVERY_MS), setInterval(draw, ROWS_EVERY_MS)];
  await check.run();
  for (const timer of timers) clearInterval(timer);
  isChecking = false;
  const hadFocus = $("all-stop").matches(":focus");
  draw();
  if (hadFocus) $("all-check").focus();
}

/** Puts the search and the order into the address, and shows their first page. */
function select(): void {
  const params = new URLSearchParams();
  if (search.value) params.set("search", search.value);
  if (order.column !== BY_NAME) params.set("sort", order.column.id);
  if (order.descending) params.set("desc", "1");
  amend({ params });
  turn(-first);
}

function turn(rows: number): void {
  first += rows;
  draw();
  $("all-card").scrollTop = 0;
}

function sorted(databases: Named[]): Named[] {
  const sign = order.descending ? -1 : 1;
  const rows = databases.map((database, index) => ({ database, value: order.column.value(database, index) }));
  rows.sort(({ value: a }, { value: b }) => {
    if (a === b) return 0;
    if (a === undefined || b === undefined) return a === undefined ? 1 : -1;
    return a < b ? -sign : sign;
  });
  return rows.map(({ database }) => database);
}

function draw(): void {
  if (address().page !== "all") return;
  const matched = matching();
  const shown = sorted(matched.filter(({ uuid }) => only.value === "" || only.value === check.stateOf(uuid)));
  if (first >= shown.length) first = 0;
  const end = Math.min(first + PAGE_ROWS, shown.length);
  refill($("all-columns"), ...COLUMNS.map(header));
  refill($("all-rows"), ...shown.slice(first, end).map(row));
  if (names) {
    const all = counted(names.databases.length, "database");
    say($("all-summary"), names.isComplete ? all : `${all} that this token covers`);
    say($("all-page"), end > 0 ? `${count(first + 1)} to ${count(end)} of ${count(shown.length)}` : "None matches.");
  }
  say($("all-usage"), usage.note);
  $<HTMLButtonElement>("all-before").disabled = first === 0;
  $<HTMLButtonElement>("all-after").disabled = end === shown.length;
  $<HTMLButtonElement>("all-check").disabled = isChecking || matched.length === 0;
  drawCheck();
}

function drawCheck(): void {
  const { databases, applied, failures, known } = check;
  const progress = $<HTMLProgressElement>("all-progress");
  progress.max = databases.length;
  progress.value = applied.size + failures.size;
  progress.hidden = $("all-stop").hidden = !isChecking;
  $("all-outcome").hidden = databases.length === 0;
  const counts = Object.entries(STATES).flatMap(([state, words]) => {
    const { length } = databases.filter(({ uuid }) => check.stateOf(uuid) === state);
    return length > 0 || state === "behind" ? [`${count(length)} ${words}`] : [];
  });
  const which = `${counted(databases.length, "database")}${checkedSearch && ` of '${checkedSearch}'`}`;
  const none = applied.size > 0 && known.size === 0 ? " None has a migration in the table d1_migrations." : "";
  $("all-checked").setAttribute("aria-busy", String(isChecking));
  say($("all-checked"), `${which}: ${counts.join(", ")}.${none}`);
}

function header(column: Column): HTMLElement {
  const isSorted = column === order.column;
  const onclick = () => {
    // Of figures, the largest come first.
    order = { column, descending: isSorted ? !order.descending : column.format !== undefined };
    select();
  };
  const button = el("button", { type: "button", onclick }, column.title, isSorted ? icon("follow") : null);
  const direction = isSorted && (order.descending ? "descending" : "ascending");
  return el(column.format ? "th.number" : "th", { scope: "col", "aria-sort": direction }, button);
}

function row(database: Named, index: number): HTMLElement {
  const { uuid, name, is_being_created } = database;
  const link = el("a", { href: href({ page: "tables", database: name }) }, name);
  const figures = COLUMNS.map(({ value, format }) => {
    if (!format) return null;
    const figure = value(database, index);
    return el("td.number", {}, typeof figure === "number" ? format(figure) : "");
  });
  return el(
    "tr",
    {},
    el("th", { scope: "row" }, link, is_being_created ? el("small", {}, " is being created") : null),
    ...figures,
    el("td", {}, lastMigration(uuid) ?? (check.applied.has(uuid) ? el("span.hint", {}, "none") : null)),
    stateCell(uuid),
  );
}

function stateCell(uuid: string): HTMLElement {
  const state = check.stateOf(uuid);
  if (state === "unchecked") return el("td.hint", {}, STATES.unchecked);
  if (state === "current") return el("td", {}, el("span.tag.good", {}, STATES.current));
  const detail = state === "behind" ? `lacks ${check.missingIn(uuid).join(", ")}` : check.failures.get(uuid);
  const tag = el(state === "behind" ? "span.tag" : "span.tag.bad", {}, STATES[state]);
  return el("td", { title: detail }, tag, " ", el("small", {}, detail));
}
