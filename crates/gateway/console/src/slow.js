// Queries by what they cost at all nodes.

import { adviceRow } from "./advice.js";
import { ask } from "./api.js";
import { database } from "./databases.js";
import { $, el, refill, say } from "./dom.js";
import { count, counted, time } from "./format.js";
import { onPage } from "./navigation.js";
import { edit } from "./query.js";

const WAIT_MS = 40_000;

const ORDERS = {
  total: (query) => query.total_ms,
  mean: (query) => query.total_ms / query.runs,
  rows: (query) => query.rows_read,
  runs: (query) => query.runs,
  failures: (query) => query.timeouts + query.errors,
};

let asked = 0;

onPage("slow", refresh);
$("slow-refresh").addEventListener("click", refresh);
$("slow-order").addEventListener("change", refresh);

async function refresh() {
  const name = database();
  const question = ++asked;
  for (const id of ["slow-queries", "slow-missing"]) $(id).replaceChildren();
  say($("slow-summary"), name ? "Asking all nodes…" : "");
  if (!name) return;
  try {
    const path = `/tidemark/v1/databases/${encodeURIComponent(name)}/slow-queries?order=${$("slow-order").value}`;
    const { result } = await ask(path, { wait: WAIT_MS });
    if (question === asked) show(name, result);
  } catch (error) {
    if (question === asked) say($("slow-summary"), error.message);
  }
}

function show(name, { queries: sorted, nodes, missing, gaps, complete, only_connected }) {
  const by = ORDERS[$("slow-order").value];
  const where = `of ${name} in the last day, at ${counted(nodes.length, only_connected ? "connected node" : "node")}`;
  say($("slow-summary"), sorted.length > 0 ? where : `No queries ${where}.`);
  say($("slow-missing"), complete ? "" : `The list is incomplete: ${[...missing, ...gaps].join("; ")}.`);
  if (sorted.length === 0) return;
  const highest = Math.max(...sorted.map(by), Number.MIN_VALUE);
  const headings = ["Runs", "Timed out", "Failed", "One", "In all", "Rows read", "Rows written"].map((text) => el("th.number", { scope: "col" }, text));
  const table = el(
    "table",
    {},
    el("caption.unseen", {}, "Slow queries"),
    el("thead", {}, el("tr", {}, el("th", { scope: "col" }, "Query"), ...headings)),
    el("tbody", {}, ...sorted.flatMap((query) => [row(query, by(query) / highest), adviceRow(name, query)])),
  );
  refill($("slow-queries"), el("div.scroll.card", { tabindex: "0", role: "region", "aria-label": "Slow queries" }, table));
}

function row(query, share) {
  const figures = [count(query.runs), count(query.timeouts), count(query.errors), time(ORDERS.mean(query)), time(query.total_ms), count(query.rows_read), count(query.rows_written)];
  const weight = el("i.weight");
  weight.style.setProperty("--share", `${100 * share}%`);
  const open = el("button.sql", { type: "button", title: "Put it into the editor", onclick: () => edit(query.sql) }, query.sql);
  const names = query.names.length > 0 ? el("b", {}, query.names.join(", ")) : null;
  return el("tr", {}, el("td", {}, names, open, weight), ...figures.map((text) => el("td.number", {}, text)));
}
