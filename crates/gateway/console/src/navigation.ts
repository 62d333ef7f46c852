// The bar and the side menu. They show the page that the address names.

import { address, amend, go, href, needsDatabase, onAddress, type Page } from "./address.js";
import { cluster, onDatabases, onLook } from "./cluster.js";
import { choose, database, onChoice } from "./databases.js";
import { $, el, icon, refill, say } from "./dom.js";
import { counted } from "./format.js";
import { firstFew, unlisted } from "./listing.js";
import { onSchema } from "./query.js";
import type { Table } from "./schema.js";

/** The value of the first choice among many databases. No database has this name. */
const MORE = "*";

const switcher = $<HTMLSelectElement>("database");
const search = $<HTMLInputElement>("table-search");
const links = document.querySelectorAll<HTMLAnchorElement>("a[data-page]");
/** A page appears only when its script has arrived. These three come with the first script. */
const pages = new Map<Page, (() => void)[]>([
  ["cluster", []],
  ["databases", []],
  ["query", []],
]);
let tables: Table[] = [];

/** Calls `open` whenever the address names `page`, and at once if it does so now. */
export function onPage(page: Page, open: () => void): void {
  pages.set(page, [...(pages.get(page) ?? []), open]);
  if (address().page === page) queueMicrotask(route);
}

function route(): void {
  const { page, database: named } = address();
  // The choice calls this function again.
  if (named && named !== database()) return void choose(named);
  const name = database();
  if (needsDatabase(page) && name) amend({ database: name });
  const section = pages.has(page) ? $(page === "schema" ? "tables" : page) : null;
  for (const other of $("main").children) other.classList.toggle("open", other === section);
  document.body.classList.add("routed");
  for (const link of links) {
    link.href = href({ page: link.dataset.page as Page, database: name });
    link.setAttribute("aria-current", link.dataset.page === page ? "page" : "false");
  }
  setMenu(false);
  listDatabases();
  showPlace();
  for (const open of pages.get(page) ?? []) open();
}

/** Names the open page in the window's title, and marks its table in the menu. */
export function showPlace(): void {
  const { page, table, database: name } = address();
  const title = table ?? [...links].find((link) => link.dataset.page === page)?.textContent;
  document.title = [title, name, cluster.here?.region, "Tidemark"].filter(Boolean).join(" · ");
  const item = ({ name, kind, closed }: Table) => {
    const target = href({ page: "tables", database: database(), table: name });
    const link = el("a", { href: target, title: name, "aria-current": name === table && "page" });
    link.append(icon(kind === "view" ? "view" : "table"), el("span", {}, name));
    if (closed || kind !== "table") link.append(el("small", {}, closed ? "closed" : kind));
    return el("li", {}, link);
  };
  const wanted = search.value.toLowerCase();
  const found = tables.filter(({ name }) => name.toLowerCase().includes(wanted));
  const shadows = found.filter(({ kind }) => kind === "shadow");
  refill($("table-names"), ...found.filter(({ kind }) => kind !== "shadow").map(item));
  refill($("shadow-names"), ...shadows.map(item));
  say($("shadow-count"), `${counted(shadows.length, "table")} of search indexes`);
  $("shadows").hidden = shadows.length === 0;
  if (shadows.some(({ name }) => name === table)) $<HTMLDetailsElement>("shadows").open = true;
}

function listDatabases(): void {
  const open = database();
  const few = firstFew(cluster.databases);
  const names = [...new Set([...few.map(({ name }) => name), ...(open ? [open] : [])])].sort();
  if (few.length < cluster.databases.length || unlisted(few.length) > 0) names.unshift(MORE);
  if (names.join() !== Array.from(switcher.options, ({ value }) => value).join()) {
    const option = (name: string) => el("option", { value: name }, name === MORE ? "All databases…" : name);
    switcher.replaceChildren(...names.map(option));
  }
  if (open && switcher.value !== open) switcher.value = open;
  switcher.hidden = names.length === 0;
  $("first-database").hidden = names.length > 0 || cluster.here === null;
}

function setMenu(open: boolean): void {
  // The focus must not vanish with a phone's menu.
  if (!open && $("menu").matches(".menu-open :focus-within")) $("main").focus();
  $("menu-button").setAttribute("aria-expanded", String(open));
  document.body.classList.toggle("menu-open", open);
}

onAddress(route);
onChoice(() => {
  tables = [];
  search.value = "";
  route();
});
onSchema((found, failure) => {
  tables = found;
  say($("tables-summary"), failure ? "" : String(found.filter(({ kind }) => kind !== "shadow").length));
  showPlace();
});
onDatabases(showPlace);
onLook(listDatabases);
switcher.addEventListener("change", () => {
  if (switcher.value === MORE) return go({ page: "databases" });
  const { page } = address();
  go({ page: needsDatabase(page) ? page : "tables", database: switcher.value });
});
search.addEventListener("input", showPlace);
$("menu-button").addEventListener("click", () => setMenu(!document.body.classList.contains("menu-open")));
$("shade").addEventListener("click", () => setMenu(false));
$("menu").addEventListener("click", ({ target }) => {
  if (target instanceof Element && target.closest("a, button")) setMenu(false);
});
addEventListener("keydown", ({ key }) => {
  if (key === "Escape") setMenu(false);
});
$("skip").addEventListener("click", () => $("main").focus());
// The other modules register their listeners first.
queueMicrotask(route);
