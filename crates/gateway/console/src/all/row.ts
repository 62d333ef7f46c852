// One row in the list of databases. Its elements outlive a redraw, so that the focus and a click stay with them.

import { href } from "../address.js";
import { cluster } from "../cluster.js";
import { database as openDatabase } from "../databases.js";
import { confirmDeletion } from "../deleted.js";
import { descriptions, failures, SUSPENDED } from "../described.js";
import { el, say, svg } from "../dom.js";
import { bytes, count, counted, rate } from "../format.js";
import { showPlacement } from "../placement.js";
import { editDatabase } from "./edit.js";
import type { Named } from "./names.js";
import { fullnessOf, limitOf, settingsOf } from "./sizes.js";

/** The curve of the commits has one point for each second, and one unit of width for each point. */
const CURVE = { width: 60, height: 18 };

/** What this node's status reports of a database. */
type Held = Named & { position?: { seq: number }; damaged?: string };

export class Row {
  readonly element = el("tr");
  database: Named;
  readonly #link = el("a");
  readonly #suspended = el("span.tag.bad.suspended");
  readonly #detail = el("span.detail");
  readonly #place = el("span.detail.place");
  readonly #size = el("span.size");
  readonly #fullness = el("span.tag.fullness");
  readonly #rate = el("small.rate");
  readonly #curve = svg("path");

  constructor(database: Named, on: { edited: () => void; deleted: () => void }) {
    const button = (kind: string, verb: string, onclick: () => void) =>
      el(kind, { type: "button", "data-needs": "administer", "aria-label": `${verb} ${database.name}`, onclick }, verb);
    const edit = button("button", "Edit", () => editDatabase(this.database, on.edited));
    const remove = button("button.danger", "Delete", () => confirmDeletion(this.database, on.deleted));
    const box = { viewBox: `0 0 ${CURVE.width} ${CURVE.height}`, "aria-hidden": "true" };
    this.database = database;
    this.#link.href = href({ page: "tables", database: database.name });
    this.#link.append(database.name);
    this.element.append(
      el("th", { scope: "row" }, this.#link, this.#suspended, this.#detail, this.#place),
      el("td.number", {}, this.#size, this.#fullness),
      el("td.number", {}, this.#rate, " ", svg("svg.curve", box, this.#curve)),
      el("td.number", {}, edit, " ", remove),
    );
  }

  /** Replaces the cells of the usage and of the migrations, which lie between the commits and the buttons. */
  setCells(cells: HTMLElement[]): void {
    for (const cell of [...this.element.cells].slice(3, -1)) cell.remove();
    this.element.lastChild?.before(...cells);
  }

  /** Shows what changes by itself. */
  update(size: number | undefined, held: Held | undefined): void {
    const { uuid, name, is_being_created } = this.database;
    const { access, delete_protection } = settingsOf(this.database);
    const [description, failure] = [descriptions.get(uuid), failures.get(uuid)];
    this.#link.setAttribute("aria-current", String(name === openDatabase()));
    say(this.#suspended, (access && SUSPENDED[access]) ?? "");
    const details = [
      description ? counted(description.num_tables, "table") : held?.position && `at ${count(held.position.seq)}`,
      description?.reads && `${description.reads} reads`,
      delete_protection && "delete protection",
      is_being_created ? "is being created" : failure && `not measured: ${failure.message}`,
    ];
    say(this.#detail, held?.damaged ? `damaged: ${held.damaged}` : details.filter(Boolean).join(", "));
    showPlacement(this.#place, { ...this.database, ...held });

    const [limit, fullness] = [limitOf(this.database), fullnessOf(this.database)];
    const used = size === undefined ? "" : bytes(size);
    say(this.#size, limit ? `${used || "?"} of ${bytes(limit)}` : used);
    this.#size.title = description ? `The file has ${bytes(description.file_size)}` : "";
    say(this.#fullness, fullness ? `${fullness} the limit` : "");
    this.#fullness.classList.toggle("bad", fullness === "above");

    const rates: number[] = (cluster.databaseRates.get(uuid) ?? []).slice(-CURVE.width).map(Number);
    const [newest = 0, highest] = [rates.at(-1), Math.max(...rates, 1)];
    const y = (value: number) => (CURVE.height - 1 - ((CURVE.height - 2) * value) / highest).toFixed(1);
    const points = rates.map((value, index) => `${CURVE.width - rates.length + index + 1} ${y(value)}`);
    say(this.#rate, newest > 0 ? `${rate(newest)}/s` : "");
    this.#curve.setAttribute("d", points.length > 1 ? `M${points.join("L")}` : "");
  }
}
