// Lists the transactions of the open database. Each links to the state just before it.

import { address, href } from "./address.js";
import { ask, databasePath, PATIENT } from "./api.js";
import { database } from "./databases.js";
import { $, el, messageOf, refill, say } from "./dom.js";
import { counted } from "./format.js";
import { localTime, shortBookmark } from "./moment.js";

const PAGE_ENTRIES = 30;
/** One request with a filter examines so many transactions. */
const SEARCHED = 10_000;
const NAMED_CHANGES_MAX = 4;

interface Entry {
  time: string;
  bookmark: string;
  previous_bookmark: string;
  pages: number;
  schema: { type: string; name: string; change: string }[];
  tables: { name: string; rows: RowCounts | null }[] | null;
  abandoned: boolean;
}

interface RowCounts {
  inserted: number;
  updated: number;
  deleted: number;
  uncounted_updates?: true;
}

/** This is the answer of `GET …/time_travel/search`. */
interface Found {
  transactions: Entry[];
  searched_back_to: string | null;
  next: string | null;
  gaps: unknown[];
}

const kind = $<HTMLSelectElement>("timeline-kind");
const more = $("timeline-more");
let entries: Entry[] = [];
/** These parameters continue the last search. */
let continuation = new URLSearchParams();
/** This counts the requests. Only the answer to the newest one is used. */
let asked = 0;

/** Fetches the newest transactions that match the filter. */
export function loadTimeline(): Promise<void> {
  const filter = {
    kind: kind.value,
    table: $<HTMLInputElement>("timeline-table").value.trim(),
    min_rows: kind.value === "schema" ? "" : $<HTMLInputElement>("timeline-rows").value,
    limit: String(PAGE_ENTRIES),
    search: String(SEARCHED),
  };
  entries = [];
  return search(new URLSearchParams(Object.entries(filter).filter(([, value]) => value !== "")));
}

async function search(params: URLSearchParams): Promise<void> {
  const name = database();
  const turn = ++asked;
  more.hidden = true;
  drawTimeline();
  if (!name) return;
  say($("timeline-note"), "Loading…");
  try {
    const found: Found = (await ask(databasePath(name, `/time_travel/search?${params}`), PATIENT)).result;
    if (turn !== asked) return;
    entries.push(...found.transactions);
    continuation = params;
    continuation.set("until", found.next ?? "");
    more.hidden = found.next === null;
    const backTo = found.next && found.transactions.length < PAGE_ENTRIES && found.searched_back_to;
    const none = entries.length > 0 ? "" : "There are none.";
    const reach = backTo ? `Searched back to ${localTime(new Date(backTo))}.` : none;
    const gaps = found.gaps.length > 0 ? "The history lacks some transactions, so they were not searched." : "";
    say($("timeline-note"), `${reach} ${gaps}`.trim());
    drawTimeline();
  } catch (error) {
    if (turn === asked) say($("timeline-note"), messageOf(error));
  }
}

export function drawTimeline(): void {
  refill($("timeline"), ...entries.map(item));
}

function firstFew(all: string[]): string {
  const rest = all.length > NAMED_CHANGES_MAX ? [`and ${all.length - NAMED_CHANGES_MAX} more`] : [];
  return [...all.slice(0, NAMED_CHANGES_MAX), ...rest].join("; ");
}

function rowsText({ tables, pages, schema }: Entry): string {
  const changes = (tables ?? []).map(({ name, rows }) => {
    const { uncounted_updates: isIncomplete, ...numbers }: Partial<RowCounts> = rows ?? {};
    const counts = Object.entries(numbers).filter(([, count]) => count > 0);
    const texts = counts.map(([verb, count]) => `${verb} ${counted(count, "row")}`);
    if (isIncomplete) texts.push("updates of renamed or replaced columns not counted");
    return `${name}: ${texts.join(", ") || "changed"}`;
  });
  if (changes.length > 0 || schema.length > 0) return firstFew(changes);
  return tables ? "changed no row that you may read" : `wrote ${counted(pages, "page")}; its rows were not counted`;
}

function item(entry: Entry): HTMLElement {
  const { time, bookmark, previous_bookmark: at, schema } = entry;
  const tablesFirst = [...schema].sort((a, b) => Number(b.type === "table") - Number(a.type === "table"));
  const edits = firstFew(tablesFirst.map(({ change, type, name }) => `${change} ${type} ${name}`));
  const drops = schema.some(({ change }) => change === "dropped");
  const target = href({
    page: "history",
    database: database(),
    params: new URLSearchParams({ at, transaction: bookmark }),
  });
  const link = el(
    "a",
    { href: target, "aria-current": address().params.get("at") === at && "true" },
    edits ? el(drops ? "b.bad" : "b", {}, edits) : null,
    el("div", {}, rowsText(entry)),
    entry.abandoned ? el("span.tag.bad", {}, "abandoned by a recovery") : null,
    el("span.detail", {}, `${localTime(new Date(time))} · ${shortBookmark(bookmark)}`),
  );
  return el("li", {}, link);
}

kind.addEventListener("change", () => loadTimeline());
$("timeline-filter").addEventListener("submit", (event) => {
  event.preventDefault();
  void loadTimeline();
});
more.addEventListener("click", () => search(continuation));
