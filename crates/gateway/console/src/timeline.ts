// Lists the transactions of the open database. Each links to the state just before it.

import { address, href } from "./address.js";
import { ask, databasePath, PATIENT } from "./api.js";
import { database } from "./databases.js";
import { $, el, messageOf, refill, say } from "./dom.js";
import { counted } from "./format.js";
import { localTime, shortBookmark } from "./moment.js";

const PAGE_ENTRIES = 30;
const NAMED_CHANGES_MAX = 4;

interface Entry {
  time: string;
  bookmark: string;
  previous_bookmark: string;
  pages: number;
  schema: { type: string; name: string; change: string }[];
}

const onlySchema = $<HTMLInputElement>("timeline-schema");
const more = $("timeline-more");
let entries: Entry[] = [];
/** This counts the requests. Only the answer to the newest one is used. */
let asked = 0;

/** Fetches the newest transactions, or those before `kept`. */
export async function loadTimeline(kept: Entry[] = []): Promise<void> {
  const name = database();
  const turn = ++asked;
  entries = kept;
  more.hidden = true;
  drawTimeline();
  if (!name) return;
  const params = new URLSearchParams({ limit: String(PAGE_ENTRIES), schema: String(onlySchema.checked) });
  const oldest = kept.at(-1);
  if (oldest) params.set("timestamp", oldest.previous_bookmark);
  say($("timeline-note"), "Loading…");
  try {
    const found: Entry[] = (await ask(databasePath(name, `/time_travel/history?${params}`), PATIENT)).result;
    if (turn !== asked) return;
    entries = [...kept, ...found];
    more.hidden = found.length < PAGE_ENTRIES;
    say($("timeline-note"), entries.length > 0 ? "" : "There are none.");
    drawTimeline();
  } catch (error) {
    if (turn === asked) say($("timeline-note"), messageOf(error));
  }
}

export function drawTimeline(): void {
  refill($("timeline"), ...entries.map(item));
}

function item({ time, bookmark, previous_bookmark: at, pages, schema }: Entry): HTMLElement {
  const tablesFirst = [...schema].sort((a, b) => Number(b.type === "table") - Number(a.type === "table"));
  const words = tablesFirst.slice(0, NAMED_CHANGES_MAX).map(({ change, type, name }) => `${change} ${type} ${name}`);
  if (schema.length > words.length) words.push(`and ${schema.length - words.length} more`);
  const drops = schema.some(({ change }) => change === "dropped");
  const target = href({ page: "history", database: database(), params: new URLSearchParams({ at }) });
  const link = el(
    "a",
    { href: target, "aria-current": address().params.get("at") === at && "true" },
    words.length > 0 ? el(drops ? "b.bad" : "b", {}, words.join(", ")) : `changed rows in ${counted(pages, "page")}`,
    el("span.detail", {}, `${localTime(new Date(time))} · ${shortBookmark(bookmark)}`),
  );
  return el("li", {}, link);
}

onlySchema.addEventListener("change", () => loadTimeline());
more.addEventListener("click", () => loadTimeline(entries));
