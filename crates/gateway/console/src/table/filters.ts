// The controls that search, filter and sort. They only change the address.

import { address, go } from "../address.js";
import { $, el, icon } from "../dom.js";
import type { Table } from "../schema.js";
import { type Filter, OPERATORS, paramsOf, type Selection, selectionIn } from "./selection.js";

const form = $("filter");
const column = $<HTMLSelectElement>("filter-column");
const operator = $<HTMLSelectElement>("filter-operator");
const value = $<HTMLInputElement>("filter-value");
const search = $<HTMLInputElement>("row-search");

const current = () => selectionIn(address().params);
const select = (change: Partial<Selection>) => go({ ...address(), params: paramsOf({ ...current(), ...change }) });

/** Sorts upwards, then downwards, and then not at all. */
export function sortBy(name: string): void {
  const { sort, descending } = current();
  if (sort !== name) select({ sort: name, descending: false });
  else select({ sort: descending ? null : name, descending: !descending });
}

export function showFilters(table: Table, { filters, search: text }: Selection): void {
  const chosen = column.value;
  column.replaceChildren(
    ...table.columns.map(({ name }) => el("option", { value: name, selected: name === chosen }, name)),
  );
  search.value = text;
  const chip = (filter: Filter) => {
    const onclick = () => select({ filters: filters.filter((other) => other !== filter) });
    const words = el("span", {}, el("b", {}, filter.column), ` ${OPERATORS.get(filter.operator)} ${filter.text}`);
    return el("button.chip", { type: "button", title: "Remove this filter", onclick }, words, icon("close"));
  };
  $("filter-list").replaceChildren(...filters.map(chip));
}

function setOpen(open: boolean): void {
  form.hidden = !open;
  $("filter-open").setAttribute("aria-expanded", String(open));
  (open ? column : $("filter-open")).focus();
}

operator.append(...Array.from(OPERATORS, ([value, words]) => el("option", { value }, words)));
operator.addEventListener("change", () => {
  value.hidden = operator.value.endsWith("null");
});
$("filter-open").addEventListener("click", () => setOpen(!!form.hidden));
form.addEventListener("submit", (event) => {
  event.preventDefault();
  const filter = { column: column.value, operator: operator.value, text: value.hidden ? "" : value.value };
  value.value = "";
  setOpen(false);
  select({ filters: [...current().filters, filter] });
});
$("row-search-form").addEventListener("submit", (event) => {
  event.preventDefault();
  select({ search: search.value });
});
search.addEventListener("input", () => {
  if (search.value === "" && current().search) select({ search: "" });
});
