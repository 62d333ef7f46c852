// Shows the index that would help a slow query, with the plans that prove it.

import { post, run } from "./api.js";
import { touch } from "./databases.js";
import { attempt, el, messageOf } from "./dom.js";
import { edit, refresh, saw } from "./query.js";
import { isScan } from "./results.js";

interface Advice {
  plan: string[];
  suggestions: { table: string; statement: string; plan: string[] }[];
}

/** The list is redrawn every few seconds. It reuses these rows, so that the node plans each query once. */
const rows = new Map<string, HTMLElement>();
/** The node gets one question at a time. */
let asking = Promise.resolve();

export function forgetAdvice(): void {
  rows.clear();
}

/** Returns the table row below a query. It stays hidden unless there is something to report. */
export function adviceRow(database: string, sql: string): HTMLElement {
  const known = rows.get(sql);
  if (known) return known;
  const row = el("tr.advice", { hidden: true });
  const show = (content: HTMLElement) => {
    row.append(el("td", { colspan: 6 }, content));
    row.hidden = false;
  };
  rows.set(sql, row);
  if (!/^(SELECT|WITH|UPDATE|DELETE|INSERT\b.*\bSELECT)\b/i.test(sql)) return row;
  asking = asking.then(async () => {
    if (rows.get(sql) !== row) return;
    try {
      const path = `/tidemark/v1/databases/${encodeURIComponent(database)}/suggest-index`;
      const advice = await post<Advice>(path, { sql });
      if (advice.suggestions.length > 0) show(card(database, advice));
    } catch (error) {
      show(el("p.hint", {}, `Not checked for an index: ${messageOf(error)}`));
    }
  });
  return row;
}

function card(database: string, { plan, suggestions }: Advice): HTMLElement {
  const sql = suggestions.map(({ statement }) => `${statement};`).join("\n");
  const noun = suggestions.length > 1 ? "indexes" : "index";
  const notice = el("p.notice", { role: "alert" });
  const create = el("button.primary", { type: "button" }, `Create the ${noun}`);
  const open = el("button", { type: "button", onclick: () => edit(sql) }, "Open as a query");
  const controls = el("div.controls", {}, create, open, el("span.hint", {}, "Writes wait while an index is built."));
  create.addEventListener("click", () =>
    attempt(create, notice, async () => {
      saw(database, (await run(database, sql)).bookmark);
      controls.replaceChildren(el("b.good", { role: "status" }, `Created the ${noun}.`));
      touch();
      refresh();
    }),
  );
  // The indexes of one join share a plan.
  const after = new Map(suggestions.map(({ plan }) => [plan.join("\n"), plan]));
  return el(
    "div.suggestion",
    {},
    el("h3", {}, `Suggested ${noun}`),
    el("pre", {}, sql),
    el("div.plans", {}, steps("Plan now", plan), steps(`Plan with the ${noun}`, [...after.values()].flat())),
    controls,
    notice,
  );
}

function steps(title: string, plan: string[]): HTMLElement {
  const lines = plan.map((line) => el(isScan(line.trim()) ? "div.scan" : "div", {}, line));
  return el("div", {}, el("p.hint", {}, title), el("pre.plan", {}, ...lines));
}
