// New databases: empty, or branches that begin with a state of the chosen one.

import { ApiError, ask, databasesPath } from "./api.js";
import { database, expect, onChoice } from "./databases.js";
import { $, el, say } from "./dom.js";
import { counted } from "./format.js";

/** A branch is a copy: of a large database it takes a while. The node is told a little less than is waited. */
const COPY_WAIT_MS = 120_000;
const COPY_DEADLINE = "115s";

const name = $<HTMLInputElement>("new-name");
const from = $<HTMLSelectElement>("new-from");
const time = $<HTMLInputElement>("new-time");
const bookmark = $<HTMLInputElement>("new-bookmark");
const create = $<HTMLButtonElement>("new-create");
const compare = $<HTMLButtonElement>("new-compare");
const changes = $("new-changes");
const notice = $("new-database-notice");

/** What `GET …/time_travel/preview` says of a table, an index, a view or a trigger. */
interface Difference {
  type: string;
  name: string;
  schema: "same" | "changed" | "only_now" | "only_then";
  rows_only_now: number;
  rows_only_then: number;
  rows_changed: number;
}

/** The moment that is chosen, as the API has it. None: now. */
function moment(): Record<string, string> {
  if (from.value === "bookmark") return { bookmark: bookmark.value.trim() };
  // The field has the time of the place where its reader is.
  if (from.value === "time") return { timestamp: new Date(time.value).toISOString() };
  return {};
}

onChoice((chosen: string) => {
  for (const option of from.options) {
    const text = option.dataset.text;
    if (text)
      say(
        option,
        text.replace("*", () => chosen),
      );
  }
  show();
});

from.addEventListener("change", () => {
  if (from.value === "time" && !time.value) {
    const now = new Date();
    // The field takes local time, without a zone.
    time.value = new Date(now.getTime() - now.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
  }
  show();
});

function show(): void {
  time.hidden = from.value !== "time";
  time.required = !time.hidden;
  bookmark.hidden = from.value !== "bookmark";
  bookmark.required = !bookmark.hidden;
  compare.hidden = time.hidden && bookmark.hidden;
  changes.replaceChildren();
  say(notice, "");
}

$("new-database").addEventListener("submit", async (event) => {
  event.preventDefault();
  const source = database();
  const wanted = name.value.trim();
  const branches = from.value !== "" && source !== null;
  say(notice, "");
  create.disabled = true;
  if (branches) say(create, "Copying…");
  try {
    const path = branches ? databasesPath(`/${encodeURIComponent(source)}/branch`) : databasesPath();
    await ask(path, {
      method: "POST",
      headers: { "content-type": "application/json", ...(branches && { "tidemark-deadline": COPY_DEADLINE }) },
      body: JSON.stringify({ name: wanted, ...(branches && moment()) }),
      ...(branches && { wait: COPY_WAIT_MS }),
    });
    name.value = "";
    from.value = "";
    expect(wanted);
  } catch (error) {
    say(notice, error instanceof ApiError ? error.message : String(error));
  } finally {
    create.disabled = false;
    say(create, "Create");
  }
});

compare.addEventListener("click", async () => {
  const source = database();
  if (source === null || !time.reportValidity() || !bookmark.reportValidity()) return;
  say(notice, "");
  compare.disabled = true;
  try {
    const path = databasesPath(`/${encodeURIComponent(source)}/time_travel/preview?${new URLSearchParams(moment())}`);
    const { result } = await ask(path, { wait: COPY_WAIT_MS, headers: { "tidemark-deadline": COPY_DEADLINE } });
    const found: Difference[] = result.differences;
    const items = found.map((one) => el("li", {}, el("b", {}, one.name), ` ${inWords(one)}`));
    changes.replaceChildren(...(items.length > 0 ? items : [el("li", {}, "Nothing.")]));
  } catch (error) {
    say(notice, error instanceof ApiError ? error.message : String(error));
  } finally {
    compare.disabled = false;
  }
});

/** What has happened since the moment. */
function inWords({ type, schema, ...rows }: Difference): string {
  const definition = { same: "", changed: "defined otherwise", only_now: `new ${type}`, only_then: `${type} dropped` };
  const parts = [
    definition[schema],
    rows.rows_only_now ? `${counted(rows.rows_only_now, "row")} added` : "",
    rows.rows_only_then ? `${counted(rows.rows_only_then, "row")} deleted` : "",
    rows.rows_changed ? `${counted(rows.rows_changed, "row")} changed` : "",
  ];
  return parts.filter(Boolean).join(", ");
}
