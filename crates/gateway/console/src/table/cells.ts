// Draws the grid's cells and column headers.

import { el, icon } from "../dom.js";
import { bytes } from "../format.js";
import type { Column } from "../schema.js";
import type { Selection } from "./selection.js";
import { type Cell, isLarge, textOf } from "./values.js";

const SHOWN_BLOB_BYTES = 16;
const CHARACTER_PX = 7.8;
const WIDTH = { dragged: 48, min: 96, max: 380 };

function shownText(cell: Cell): string {
  if (cell === null) return "NULL";
  if (isLarge(cell)) return cell.isBlob ? `blob of ${bytes(cell.bytes)}` : `${shownText(cell.start)}…`;
  if (cell instanceof Uint8Array && cell.length > SHOWN_BLOB_BYTES) return `blob of ${bytes(cell.length)}`;
  const visible = (control: string) => (control < " " ? String.fromCharCode(0x2400 + control.charCodeAt(0)) : "\ufffd");
  return textOf(cell)
    .replace(/\r?\n/g, "↵")
    .replace(/\p{Cc}/gu, visible);
}

/** `link` leads to the row that the cell refers to. */
export function drawCell(cell: Cell, link: { href: string; table: string } | null): HTMLElement {
  const text = shownText(cell);
  const drawn = el("div", { role: "gridcell", title: text.length > 24 && text }, el("span", {}, text));
  if (typeof cell === "number" || typeof cell === "bigint") drawn.classList.add("number");
  else if (isLarge(cell) && !cell.isBlob) drawn.append(el("small", {}, bytes(cell.bytes)));
  else if (typeof cell !== "string") drawn.classList.add(cell === null ? "null" : "blob");
  if (link) drawn.append(el("a", { href: link.href, tabindex: -1, title: `Open in ${link.table}` }, icon("follow")));
  return drawn;
}

/** Returns a width in pixels that fits the header and these cells. */
export function fittingWidth({ name, type, key }: Column, cells: Cell[]): number {
  const header = name.length + 0.8 * type.length + (key > 0 ? 3 : 1);
  const characters = Math.max(header, ...cells.map((cell) => shownText(cell).length));
  return Math.round(Math.min(Math.max(characters * CHARACTER_PX + 44, WIDTH.min), WIDTH.max, innerWidth * 0.6));
}

export function drawHeader(column: Column, by: Selection, sort: () => void, resize: (width: number) => void) {
  const order = by.sort === column.name && (by.descending ? "descending" : "ascending");
  const button = el(
    "button",
    { type: "button", title: `Sort by ${column.name}`, onclick: sort },
    column.key > 0 ? icon("key") : null,
    el("b", {}, column.name),
    el("small", {}, column.type.toLowerCase()),
    order ? icon("follow") : null,
  );
  const handle = el("i.resize");
  const header = el("div", { role: "columnheader", "aria-sort": order }, button, handle);
  handle.addEventListener("pointerdown", (event) => handle.setPointerCapture(event.pointerId));
  handle.addEventListener("pointermove", ({ pointerId, clientX }) => {
    if (!handle.hasPointerCapture(pointerId)) return;
    resize(Math.max(clientX - header.getBoundingClientRect().left, WIDTH.dragged));
  });
  return header;
}
