// Offers the values that a `CHECK (column IN (…))` allows.

import { el } from "../dom.js";
import { type Column, named, type Table } from "../schema.js";
import { words } from "../sql.js";

/** The condition, with `c` for the column and `v` for a value. */
const LIST = /^(c IS NULL OR )?c IN \( ((v|NULL)( , | ))+\)( OR c IS NULL)?$/;

/** Returns the choices as a user would type them. There are none unless a CHECK consists of such a list. */
export function choicesOf(table: Table, column: Column): string[] {
  const all = words(table.definitions[0] ?? "");
  for (const [at, word] of all.entries()) {
    if (word.toUpperCase() !== "CHECK") continue;
    const shape: string[] = [];
    const choices: string[] = [];
    let depth = 0;
    for (const word of all.slice(at + 2)) {
      if (word === "(") depth += 1;
      if (word === ")" && depth-- === 0) break;
      const isValue = /^('|[-+]?\.?\d)/.test(word);
      if (isValue) choices.push(word.startsWith("'") ? word.slice(1, -1).replaceAll("''", "'") : word);
      // The dot follows the table's name.
      if (word === ".") shape.pop();
      else if (named([column], word.replace(/^["`[](.*).$/s, "$1"))) shape.push("c");
      else shape.push(isValue ? "v" : word.toUpperCase());
    }
    if (LIST.test(shape.join(" "))) return choices;
  }
  return [];
}

/** Draws a button for each choice, which types it into `field`. The arrow keys in `field` go through them too. */
export function choiceButtons(choices: string[], field: HTMLTextAreaElement, picked = () => {}): HTMLElement | null {
  if (choices.length === 0) return null;
  const type = (text: string) => {
    field.value = text;
    field.dispatchEvent(new Event("input"));
  };
  field.addEventListener("keydown", (event) => {
    if (event.key !== "ArrowDown" && event.key !== "ArrowUp") return;
    event.preventDefault();
    const at = choices.indexOf(field.value);
    type(choices.at(event.key === "ArrowDown" ? (at + 1) % choices.length : Math.max(at, 0) - 1) ?? "");
  });
  // The field keeps the focus.
  const onmousedown = (event: Event) => event.preventDefault();
  const button = (text: string) => {
    const onclick = () => {
      type(text);
      picked();
    };
    return el("button.chip", { type: "button", tabindex: -1, onclick, onmousedown }, text);
  };
  return el("div.choices", { role: "group", "aria-label": "Choices" }, ...choices.map(button));
}
