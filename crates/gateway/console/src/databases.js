// The list of databases: size, tables, and what is committed to each.

import { address, go, href } from "./address.js";
import { ask, databasesPath } from "./api.js";
import { cluster, onDatabases, onLook } from "./cluster.js";
import { $, el, say, svg } from "./dom.js";
import { bytes, count, counted, rate } from "./format.js";
import { firstFew, keepListed, unlisted } from "./listing.js";
import { showPlacement } from "./placement.js";

/** Sizes are asked for one by one; of more databases than this, only names and activity are shown. */
const SIZED_MAX = 40;
const SIZES_EVERY_MS = 10_000;
/** Points of the little curve: seconds. */
const CURVE_POINTS = 60;
const CURVE = { width: 60, height: 18 };
/** The words for each `access` in the description of a suspended database. */
const SUSPENDED = { read: "suspended: read only", none: "suspended: no access" };

const list = $("database-list");
const sizes = new Map();
const listeners = [];
let chosen = sessionStorage.getItem("tidemark-database");
/** Whether the choice that a reload left was passed on: the listeners come after it. */
let told = false;
/** A database that was made here and is in no list yet. */
let expected;
let rows = new Map();
let sizing = false;
let sizedAt = 0;

keepListed(chosen);

/** The database that queries go to, by name. */
export const database = () => chosen;

/** Returns the UUID of that database, once this node knows it. */
export const databaseId = () => cluster.databases.find(({ name }) => name === chosen)?.uuid;

export function onChoice(listener) {
  listeners.push(listener);
}

/** Sizes may have changed. */
export function touch() {
  sizedAt = 0;
}

/** Chooses a database that was just made: this node may hear of it a little later. */
export function expect(name) {
  expected = name;
  choose(name);
}

export function choose(name) {
  if (name === chosen) return;
  chosen = name;
  keepListed(name);
  touch();
  told = true;
  sessionStorage.setItem("tidemark-database", name);
  show();
  for (const listener of listeners) listener(name);
}

onDatabases(show);
onLook(() => {
  show();
  void measure();
});

function show() {
  const databases = firstFew(cluster.databases);
  const missing = unlisted(cluster.databases.length);
  const isKnown = databases.some(({ name }) => name === chosen);
  if (isKnown) expected = undefined;
  const mayExist = chosen === expected || (chosen !== null && missing > 0);
  // An address that names a missing database must not lead to another one.
  if (!isKnown && !mayExist && !address().database && databases.length > 0) return choose(databases[0].name);
  if (!told && chosen) {
    told = true;
    for (const listener of listeners) listener(chosen);
  }
  const more = cluster.databases.length - databases.length + missing;
  const names = [more, ...databases.map(({ name, uuid }) => `${name} ${uuid}`)].join("\n");
  if (list.dataset.names !== names) {
    list.dataset.names = names;
    rows = new Map(databases.map(({ name, uuid }) => [uuid, row(name)]));
    list.replaceChildren(...[...rows.values()].map(({ item }) => item));
    if (databases.length === 0) list.append(el("li.hint", {}, "There are none yet."));
    if (more > 0) list.append(el("li.hint", {}, el("a", { href: href({ page: "all" }) }, `And ${count(more)} more.`)));
  }
  const suspension = SUSPENDED[sizes.get(databaseId())?.access];
  $("suspended").hidden = !suspension;
  $("suspended").title = suspension ?? "";
  for (const listed of databases) {
    const { uuid, name, position, damaged } = listed;
    const { button, detail, curve, now, place } = rows.get(uuid);
    showPlacement(place, listed);
    if (name === chosen) button.setAttribute("aria-current", "true");
    else button.removeAttribute("aria-current");
    const size = sizes.get(uuid);
    const known = size ? `${bytes(size.file_size)}, ${counted(size.num_tables, "table")}` : position ? `at ${count(position.seq)}` : "";
    say(detail, damaged ? `damaged: ${damaged}` : [known, size?.reads && `${size.reads} reads`, SUSPENDED[size?.access]].filter(Boolean).join(", "));
    const rates = (cluster.databaseRates.get(uuid) ?? []).slice(-CURVE_POINTS);
    const newest = rates.at(-1) ?? 0;
    say(now, newest > 0 ? `${rate(newest)}/s` : "");
    curve.setAttribute("d", path(rates));
  }
}

function row(name) {
  const detail = el("span.detail");
  const now = el("span.now");
  const place = el("span.place");
  const curve = svg("path");
  const picture = svg("svg.curve", { viewBox: `0 0 ${CURVE.width} ${CURVE.height}`, "aria-hidden": "true", preserveAspectRatio: "none" }, curve);
  const button = el("button.database", { type: "button", onclick: () => go({ page: "tables", database: name }) }, el("b", {}, name), now, detail, picture, place);
  const remove = el("button.danger", { type: "button", "data-delete": name, "aria-label": `Delete ${name}` }, "Delete");
  return { item: el("li", {}, button, remove), button, detail, curve, now, place };
}

function path(rates) {
  const highest = Math.max(...rates, 1);
  const points = rates.map((value, index) => {
    const x = CURVE.width - (rates.length - 1 - index) * (CURVE.width / (CURVE_POINTS - 1));
    return `${x.toFixed(1)} ${(CURVE.height - 1 - ((CURVE.height - 2) * (value ?? 0)) / highest).toFixed(1)}`;
  });
  return points.length > 1 ? `M${points.join("L")}` : "";
}

async function measure() {
  if (sizing || Date.now() - sizedAt < SIZES_EVERY_MS) return;
  sizing = true;
  sizedAt = Date.now();
  try {
    const open = cluster.databases.filter(({ name }) => name === chosen);
    for (const { uuid, cell } of new Set([...open, ...cluster.databases.slice(0, SIZED_MAX)])) {
      if (cluster.map?.cells?.some(({ id, away }) => away && id === cell)) continue;
      const { result } = await ask(databasesPath(`/${uuid}`));
      sizes.set(uuid, result);
      if (uuid === open[0]?.uuid) show();
    }
    show();
  } catch {
    // The list says what is known without; whether the node answers at all is shown elsewhere.
  } finally {
    sizing = false;
  }
}
