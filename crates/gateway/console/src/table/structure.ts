// The schema tab: a table's columns, indexes, foreign keys and definition.

import { $, el, say } from "../dom.js";
import type { Column, Index, Reference, Table } from "../schema.js";

/** `link` returns the address of another table's schema. */
export function showStructure(table: Table, link: (table: string) => string): void {
  const heads = ["Column", "Type", "Constraints", "Default"].map((name) => el("th", { scope: "col" }, name));
  const body = el("tbody", {}, ...table.columns.map(columnRow));
  $("table-columns").replaceChildren(el("table", {}, el("thead", {}, el("tr", {}, ...heads)), body));
  const keys = [...table.indexes.map(indexItem), ...table.references.map((key) => referenceItem(key, link))];
  $("table-keys").replaceChildren(...(keys.length > 0 ? keys : [el("li.hint", {}, "There are none.")]));
  say($("table-sql"), table.definitions.map((sql) => `${sql};`).join("\n"));
}

function columnRow({ name, type, key, notNull, generated, fallback }: Column): HTMLElement {
  const marks = [key > 0 && "primary key", notNull && "not null", generated && "generated"];
  return el(
    "tr",
    {},
    el("th", { scope: "row" }, name),
    el("td.code", {}, type),
    el("td", {}, marks.filter(Boolean).join(", ")),
    el("td.code", {}, fallback),
  );
}

function indexItem({ name, columns, unique, partial, implied }: Index): HTMLElement {
  const kind = `${unique ? "Unique index" : "Index"}${partial ? " of some rows" : ""}`;
  const on = columns.map((column) => column ?? "an expression").join(", ");
  return el("li", {}, implied ? `${kind} on ${on}` : `${kind} ${name} on ${on}`);
}

function referenceItem({ columns, table, others, onDelete }: Reference, link: (table: string) => string): HTMLElement {
  const to = others.length > 0 ? ` (${others.join(", ")})` : "";
  const rule = onDelete === "NO ACTION" ? "" : `, on delete ${onDelete.toLowerCase()}`;
  return el("li", {}, `Foreign key ${columns.join(", ")} to `, el("a", { href: link(table) }, table), to + rule);
}
