// Shows the index that would help a slow query, with the plans that prove it.

import { run } from "./api.js";
import { touch } from "./databases.js";
import { attempt, el } from "./dom.js";
import { edit, refresh, saw } from "./query.js";
import { isScan } from "./results.js";

interface Advice {
  plan: string[];
  suggestions: { table: string; statement: string; plan: string[] }[];
}

interface Advised {
  advice: Advice | null;
  advice_error: string | null;
}

/** Returns the table row below a query, if there is something to report. */
export function adviceRow(database: string, { advice, advice_error }: Advised): HTMLElement | null {
  const row = (content: HTMLElement) => el("tr.advice", {}, el("td", { colspan: 8 }, content));
  if (advice_error) return row(el("p.hint", {}, `Not checked for an index: ${advice_error}`));
  return advice?.suggestions.length ? row(card(database, advice)) : null;
}

function card(database: string, { plan, suggestions }: Advice): HTMLElement {
  const sql = suggestions.map(({ statement }) => `${statement};`).join("\n");
  const noun = suggestions.length > 1 ? "indexes" : "index";
  const notice = el("p.notice", { role: "alert" });
  const create = el("button.primary", { type: "button", "data-needs": "schema" }, `Create the ${noun}`);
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
