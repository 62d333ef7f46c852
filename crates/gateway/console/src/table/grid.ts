// The grid. Only the visible rows have elements. The focus stays on the grid, which marks one cell as active.

import type { Value } from "../api.js";
import { el, icon, messageOf, refill } from "../dom.js";
import { count } from "../format.js";
import type { Column } from "../schema.js";
import { drawCell, drawHeader, fittingWidth } from "./cells.js";
import type { Changes } from "./changes.js";
import { choiceButtons, choicesOf } from "./choices.js";
import { cellOf, type Row } from "./reader.js";
import type { Rows, Span } from "./rows.js";
import { Scroller } from "./scroller.js";
import { isLarge, textOf, typedValue } from "./values.js";

/** The style sheet has the same height for a row and for the header. */
const ROW_PX = 30;
const SPARE_ROWS = 8;
const MEASURED_ROWS = 60;
const LINE_PX = 18;
const EDITOR_LINES_MAX = 6;

/** The page around the grid provides these. */
export interface Host {
  sort(column: string): void;
  openRow(row: Row, column?: string): void;
  link(row: Row, column: string): { href: string; table: string } | null;
  /** The visible rows, the ticked rows or the changes are different. */
  updated(): void;
  rested(): void;
  warn(text: string): void;
}

export class Grid {
  readonly view = el("div.grid", { role: "grid", tabindex: 0, "aria-label": "Rows", "aria-multiselectable": "true" });
  readonly ticked = new Map<string | null, Row>();
  readonly changes: Changes;
  rows: Rows;
  readonly #head = el("div.head", { role: "row", "aria-rowindex": 1 });
  readonly #body = el("div.body", { role: "rowgroup" });
  readonly #drawn = new Map<number, { row: Row | undefined; line: HTMLElement }>();
  readonly #widths = new Map<string, number>();
  readonly #resizes = new ResizeObserver(() => this.#draw());
  readonly #host: Host;
  readonly #scroller: Scroller;
  #active = { index: -1, column: 0 };
  #lastTicked = 0;
  #editor: { box: HTMLElement; index: number; keep: () => boolean } | null = null;

  constructor(rows: Rows, changes: Changes, host: Host) {
    const { view } = this;
    this.rows = rows;
    this.changes = changes;
    this.#host = host;
    this.#scroller = new Scroller(view, this.#body, () => this.#draw(), host.rested);
    this.#resizes.observe(view);
    view.append(this.#head, this.#body);
    view.addEventListener("keydown", (event) => {
      if (event.target === view && this.#onKey(event)) event.preventDefault();
    });
    view.addEventListener("focus", () => {
      if (this.#active.index < 0 && view.matches(":focus-visible")) this.activate(this.first, 0);
    });
  }

  /** This is the index of the first visible row. */
  get first(): number {
    return Math.max(Math.round(this.#scroller.top / ROW_PX), 0);
  }

  get last(): number {
    const bottom = this.#scroller.top + this.view.clientHeight - ROW_PX;
    return Math.min(Math.round(bottom / ROW_PX), this.rows.length) - 1;
  }

  get pageRows(): number {
    return Math.max(Math.floor(this.view.clientHeight / ROW_PX) - 1, 1);
  }

  get isEditing(): boolean {
    return this.#editor !== null;
  }

  get #columns(): Column[] {
    return this.rows.reader.table.columns;
  }

  /** Shows other rows of the same table, beginning with the row at `first`. */
  show(rows: Rows, first: number): void {
    if (rows !== this.rows) this.rows.close();
    if (JSON.stringify(rows.reader.selection) !== JSON.stringify(this.rows.reader.selection)) {
      this.ticked.clear();
      this.#active.index = -1;
    }
    this.rows = rows;
    rows.onChange = () => this.#layOut();
    rows.onFailure = (error) => this.#host.warn(`${messageOf(error)}. Refresh to try again.`);
    const start = Math.min(first, rows.length - 1);
    const sample = Array.from({ length: MEASURED_ROWS }, (_, index) => rows.at(start + index) ?? []).flat();
    const headers = this.#columns.map((column) => {
      const { name } = column;
      const cells = sample.map((row) => cellOf(row, name));
      if (!this.#widths.has(name)) this.#widths.set(name, fittingWidth(column, cells));
      const resize = (width: number) => {
        this.#widths.set(name, width);
        this.#layOut();
      };
      return drawHeader(column, rows.reader.selection, () => this.#host.sort(name), resize);
    });
    refill(this.#head, el("div.gutter", { role: "columnheader", "aria-label": "Row" }), ...headers);
    this.#scroller.setHeight(rows.length * ROW_PX);
    if (first !== this.first) this.#scroller.scrollTo(first * ROW_PX);
    this.#layOut();
  }

  /**
   * Takes newer rows, as `Rows.replace` does. The view and the active cell stay with their rows, but a view at the very
   * top stays there. Returns false, and changes nothing, if that would disturb an edit or a click.
   */
  replace(span: Span, fresh: Row[], count?: number): boolean {
    const { rows, first, last } = this;
    const places = new Map(fresh.map(({ id }, index) => [id, span.start + index]));
    const placeOf = (index: number) => places.get(rows.at(index)?.id ?? "");
    if (this.#body.matches(":active")) return false;
    if (this.#editor && placeOf(this.#editor.index) !== this.#editor.index) return false;

    // The view follows most of its rows, not one that the sort order takes away.
    const visible = Array.from({ length: last - first + 1 }, (_, index) => first + index);
    const shifts = visible.map((index) => (placeOf(index) ?? Number.NaN) - index).filter(Number.isFinite);
    const shift = shifts.sort((a, b) => a - b)[shifts.length >> 1] ?? 0;
    const moved = (index: number) => placeOf(index) ?? Math.max(index + shift, 0);
    if (this.#active.index >= 0) this.#active.index = moved(this.#active.index);
    this.#lastTicked = moved(this.#lastTicked);
    const { top } = this.#scroller;
    rows.replace(span, fresh, count);
    this.#scroller.setHeight(rows.length * ROW_PX);
    if (shift !== 0 && top > 0) this.#scroller.scrollTo(top + shift * ROW_PX);
    this.#layOut();

    const changed = new Set<Row | undefined>(fresh);
    for (const { row, line } of this.#drawn.values()) if (changed.has(row)) line.classList.add("fresh");
    return true;
  }

  close(): void {
    if (!this.finishEdit()) this.cancelEdit();
    this.rows.close();
    this.#resizes.disconnect();
    this.view.remove();
  }

  scrollTo(index: number): void {
    this.#scroller.scrollTo(index * ROW_PX);
    this.#draw();
  }

  /** Draws one row again, or all. */
  redraw(only?: number): void {
    for (const [index, drawn] of this.#drawn) if (index === (only ?? index)) drawn.row = undefined;
    this.#draw();
  }

  /** Makes a cell the active one, and scrolls to it. */
  activate(wanted: number, column = this.#active.column): void {
    const index = Math.max(Math.min(wanted, this.rows.length - 1), 0);
    this.#active = { index, column: Math.max(Math.min(column, this.#columns.length - 1), 0) };
    const { view } = this;
    const lowest = (index + 2) * ROW_PX - view.clientHeight;
    this.#scroller.scrollTo(Math.min(Math.max(this.#scroller.top, lowest), index * ROW_PX));
    const [gutter, header] = [0, this.#active.column + 1].map((at) => this.#head.children[at] as HTMLElement);
    if (gutter && header) {
      const leftmost = header.offsetLeft + header.offsetWidth - view.clientWidth;
      view.scrollLeft = Math.min(Math.max(view.scrollLeft, leftmost), header.offsetLeft - gutter.offsetWidth);
    }
    this.#draw();
  }

  #layOut(): void {
    const { length, isCounted } = this.rows;
    this.view.style.setProperty("--columns", this.#columns.map(({ name }) => `${this.#widths.get(name)}px`).join(" "));
    this.view.style.setProperty("--digits", String(Math.max(count(length).length, 3)));
    this.view.setAttribute("aria-rowcount", String(isCounted ? length + 1 : -1));
    this.#scroller.setHeight(length * ROW_PX);
    this.#draw();
  }

  #draw(): void {
    if (this.view.clientHeight === 0) return;
    const { first, last } = this;
    const from = Math.max(first - SPARE_ROWS, 0);
    const to = Math.min(last + SPARE_ROWS, this.rows.length - 1);
    for (const [index, { row, line }] of this.#drawn) {
      const isCurrent = index >= from && index <= to && row === this.rows.at(index);
      if (isCurrent || index === this.#editor?.index) continue;
      line.remove();
      this.#drawn.delete(index);
    }
    for (let index = to; index >= from; index -= 1) {
      if (this.#drawn.has(index)) continue;
      const row = this.rows.at(index);
      const line = this.#line(index, row);
      this.#body.insertBefore(line, this.#drawn.get(index + 1)?.line ?? null);
      this.#drawn.set(index, { row, line });
    }
    for (const [index, { line }] of this.#drawn) line.style.top = `${index * ROW_PX - this.#scroller.shift}px`;
    const active = this.#activeCell;
    this.#body.querySelector(".active")?.classList.remove("active");
    active?.classList.add("active");
    this.view.setAttribute("aria-activedescendant", active?.id ?? "");
    void this.rows.want(first, last);
    this.#host.updated();
  }

  get #activeCell(): Element | undefined {
    return this.#drawn.get(this.#active.index)?.line.children[this.#active.column + 1];
  }

  #line(index: number, row: Row | undefined): HTMLElement {
    const number = count(index + 1);
    const gutter = el("div.gutter", { role: "rowheader" }, el("span", {}, number));
    const line = el("div", { role: "row", "aria-rowindex": index + 2, "aria-busy": !row && "true" }, gutter);
    if (!row) return line;
    const change = this.changes.of(row);
    const checked = this.ticked.has(row.id);
    line.classList.toggle("deleted", !!change?.deletes);
    line.setAttribute("aria-selected", String(checked));
    if (!this.#refusal(row)) {
      const box = el("input", { type: "checkbox", tabindex: -1, checked, "aria-label": `Select row ${number}` });
      box.addEventListener("click", ({ shiftKey }) => this.#tick(index, shiftKey));
      gutter.prepend(box);
    }
    const onclick = () => {
      this.view.focus();
      this.#host.openRow(row);
    };
    gutter.append(el("button", { type: "button", tabindex: -1, title: `Open row ${number}`, onclick }, icon("open")));
    this.#columns.forEach(({ name }, column) => {
      const cell = drawCell(this.changes.cell(row, name), this.#host.link(row, name));
      cell.id = `cell-${index}-${column}`;
      cell.classList.toggle("changed", !!change?.values.has(name));
      // Leaving the editor would redraw the row, and the click would be lost.
      cell.addEventListener("mousedown", (event) => {
        if (this.#editor && !this.#editor.box.contains(event.target as Node)) event.preventDefault();
      });
      cell.addEventListener("click", ({ target }) => {
        if ((target as Element).closest("a, .cell-editor") || !this.finishEdit()) return;
        // A second click edits, however late: a finger has no double click.
        if (cell === this.#activeCell) this.#edit();
        else this.activate(index, column);
      });
      line.append(cell);
    });
    return line;
  }

  /** Returns whether the grid used the key. */
  #onKey(event: KeyboardEvent): boolean {
    const { key, shiftKey, altKey } = event;
    const isCommand = (event.ctrlKey || event.metaKey) && !event.getModifierState("AltGraph");
    const { index, column } = this.#active;
    const step = isCommand ? Infinity : 1;
    const moves: Record<string, [number, number]> = {
      ArrowUp: [-step, 0],
      ArrowDown: [step, 0],
      ArrowLeft: [0, -step],
      ArrowRight: [0, step],
      PageUp: [-this.pageRows, 0],
      PageDown: [this.pageRows, 0],
      Home: isCommand ? [-Infinity, 0] : [0, -Infinity],
      End: isCommand ? [Infinity, 0] : [0, Infinity],
    };
    const move = moves[key];
    const row = this.rows.at(index);
    if (move && !altKey) this.activate(index + move[0], column + move[1]);
    else if (!row || isCommand) return false;
    else if (key === "Enter" && altKey) this.#activeCell?.querySelector("a")?.click();
    else if (key === "Enter" && shiftKey) this.#host.openRow(row, this.#columns[column]?.name);
    else if (key === "Enter" || key === "F2") this.#edit();
    else if (key === " ") this.#tick(index, shiftKey);
    else if (key === "Delete" || key === "Backspace") this.#clear();
    else if ([...key].length === 1) this.#edit(key);
    else return false;
    return true;
  }

  /** Copies the active cell, or pastes into it. */
  onClipboard(event: ClipboardEvent): void {
    const row = this.rows.at(this.#active.index);
    const column = this.#columns[this.#active.column];
    if (document.activeElement !== this.view || !row || !column) return;
    event.preventDefault();
    const cell = this.changes.cell(row, column.name);
    if (event.type === "paste") this.#edit(event.clipboardData?.getData("text/plain"));
    else if (isLarge(cell)) this.#host.openRow(row, column.name);
    else event.clipboardData?.setData("text/plain", textOf(cell));
  }

  #tick(index: number, isRange: boolean): void {
    const other = isRange ? this.#lastTicked : index;
    const length = Math.abs(index - other) + 1;
    const range = Array.from({ length }, (_, at) => this.rows.at(Math.min(index, other) + at) ?? []).flat();
    const ticks = !this.ticked.has(this.rows.at(index)?.id ?? null);
    if (range.length < length) this.#host.warn("Not all of these rows are loaded. Select fewer, or use a query.");
    for (const row of range.length < length ? [] : range) {
      if (ticks && !this.#refusal(row)) this.ticked.set(row.id, row);
      else this.ticked.delete(row.id);
    }
    this.#lastTicked = index;
    this.view.focus();
    this.redraw();
  }

  /** Marks the ticked rows for deletion. */
  deleteTicked(): void {
    for (const row of this.ticked.values()) this.changes.setDeleted(row, true);
    this.ticked.clear();
    this.view.focus();
    this.redraw();
  }

  #refusal(row: Row, column?: Column): string | null {
    if (column?.generated) return `${column.name} is generated from other columns.`;
    return this.rows.reader.readOnly ?? (row.id ? null : "No key identifies this row. Change it with a query.");
  }

  /** Returns the active cell's row and column, or tells the user why it cannot be changed. */
  #editable(): [Row, Column] | [] {
    const row = this.rows.at(this.#active.index);
    const column = this.#columns[this.#active.column];
    if (!row || !column) return [];
    const refusal = this.#refusal(row, column);
    this.#host.warn(refusal ?? "");
    return refusal ? [] : [row, column];
  }

  #clear(): void {
    if (this.ticked.size > 0) return void this.deleteTicked();
    const [row, column] = this.#editable();
    if (!row || !column) return;
    if (column.notNull || column.key > 0) this.#host.warn(`${column.name} cannot be NULL.`);
    else this.changes.set(row, column.name, null);
    this.redraw(this.#active.index);
  }

  /** Opens a field in the active cell, with its value or with `typed`. */
  #edit(typed?: string): void {
    if (!this.finishEdit()) return;
    const [row, column] = this.#editable();
    if (!row || !column) return;
    const before = this.changes.cell(row, column.name);
    if (isLarge(before)) return void this.#host.openRow(row, column.name);
    const { index } = this.#active;
    this.activate(index);
    const field = el("textarea", { "aria-label": column.name, autocapitalize: "off", spellcheck: "false" });
    const box = el("div.cell-editor", {}, field);
    // An untouched field changes nothing, although it shows NULL like an empty text.
    let isTouched = typed !== undefined;
    const set = (value: Value) => this.changes.set(row, column.name, value);
    const keep = () => {
      try {
        if (isTouched) set(typedValue(field.value, column, before));
        return true;
      } catch (error) {
        this.#host.warn(messageOf(error));
        return false;
      }
    };
    const fit = () => {
      field.rows = 1;
      field.rows = Math.min(Math.floor(field.scrollHeight / LINE_PX), EDITOR_LINES_MAX);
      box.classList.toggle("upward", field.rows > 1 && index - this.first > this.pageRows / 2);
    };
    if (!column.notNull && column.key === 0) {
      const onclick = (event: Event) => {
        // The button may appear under the pointer in the middle of a double click.
        if ((event as MouseEvent).detail > 1) return;
        set(null);
        this.cancelEdit();
      };
      const onmousedown = (event: Event) => event.preventDefault();
      box.append(el("button", { type: "button", tabindex: -1, title: "Set to NULL", onclick, onmousedown }, "NULL"));
    }
    const choices = choiceButtons(choicesOf(this.rows.reader.table, column), field, () => void this.finishEdit());
    choices?.classList.toggle("above", index - this.first > this.pageRows / 2);
    if (choices) box.append(choices);
    field.value = typed ?? textOf(before);
    field.addEventListener("input", () => {
      isTouched = true;
      fit();
    });
    field.addEventListener("keydown", (event) => this.#onEditorKey(event));
    field.addEventListener("blur", () => document.hasFocus() && this.finishEdit());
    this.#editor = { box, index, keep };
    this.#activeCell?.append(box);
    fit();
    field.focus({ preventScroll: true });
    if (typed === undefined) field.select();
  }

  #onEditorKey(event: KeyboardEvent): void {
    const { key, shiftKey, isComposing } = event;
    const { index, column } = this.#active;
    if (isComposing) return;
    if (key === "Escape") this.cancelEdit();
    else if (key === "Enter" && !shiftKey) this.finishEdit();
    else if (key !== "Tab") return;
    else if (this.finishEdit()) this.activate(index, column + (shiftKey ? -1 : 1));
    event.preventDefault();
  }

  /** Adds the open field's value to the changes. Returns false if the value does not fit; the field then stays open. */
  finishEdit(): boolean {
    if (this.#editor?.keep() === false) return false;
    this.cancelEdit();
    return true;
  }

  cancelEdit(): void {
    const editor = this.#editor;
    if (!editor) return;
    this.#editor = null;
    this.#host.warn("");
    if (editor.box.contains(document.activeElement)) this.view.focus();
    this.redraw(editor.index);
  }
}
