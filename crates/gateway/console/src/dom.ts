// Making elements. Text is always text: nothing here, or anywhere in the console, parses markup.

type Attribute = string | number | boolean | null | undefined | ((event: Event) => void);
type Attributes = Record<string, Attribute>;
type Child = string | Node | null | undefined;

/** The element of the page with this id. */
export function $<E extends HTMLElement = HTMLElement>(id: string): E {
  const found = document.getElementById(id);
  if (found === null) throw new Error(`the page has no #${id}`);
  return found as E;
}

/** An element: `el("p.notice", { id: "x" }, "text", other)`. Children that are null are left out. */
export function el<T extends string>(name: T, attributes: Attributes = {}, ...children: Child[]): Named<T> {
  const [tag = "", ...classes] = name.split(".");
  const made = document.createElement(tag);
  fill(made, classes, attributes, children);
  return made as Named<T>;
}

/** What `el` makes of `button.quiet`: a button. */
type Tag<T extends string> = T extends `${infer Tag}.${string}` ? Tag : T;
type Named<T extends string> = Tag<T> extends keyof HTMLElementTagNameMap ? HTMLElementTagNameMap[Tag<T>] : HTMLElement;

/** The same in SVG. */
export function svg(name: string, attributes: Attributes = {}, ...children: Child[]): SVGElement {
  const [tag = "", ...classes] = name.split(".");
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  fill(made, classes, attributes, children);
  return made as SVGElement;
}

/** Draws one of the symbols in `index.html`. */
export const icon = (name: string): SVGElement =>
  svg("svg.icon", { "aria-hidden": "true" }, svg("use", { href: `#i-${name}` }));

function fill(made: Element, classes: string[], attributes: Attributes, children: Child[]): void {
  for (const name of classes) made.classList.add(name);
  for (const [name, value] of Object.entries(attributes)) {
    if (typeof value === "function") made.addEventListener(name.slice(2), value);
    else if (value === true) made.setAttribute(name, "");
    else if (value !== false && value != null) made.setAttribute(name, String(value));
  }
  made.append(...children.filter((child) => child != null));
}

/** Sets a text only when it differs: screen readers say again whatever is set. */
export function say(element: Element, text: string): void {
  if (element.textContent !== text) element.textContent = text;
}

/** Replaces what is in an element. If its n-th button or link had the focus, the new n-th one gets it. */
export function refill(element: Element, ...children: Node[]): void {
  const buttons = () => Array.from(element.querySelectorAll<HTMLElement>("button, a"));
  const focused = buttons().findIndex((button) => button.matches(":focus"));
  element.replaceChildren(...children);
  buttons()[focused]?.focus({ preventScroll: true });
}

export const messageOf = (error: unknown): string => (error instanceof Error ? error.message : String(error));

/** Does the work of a button. The button is disabled meanwhile, and `notice` shows a failure. */
export async function attempt(button: HTMLButtonElement, notice: Element, work: () => Promise<void>): Promise<void> {
  if (button.disabled) return;
  say(notice, "");
  button.disabled = true;
  button.setAttribute("aria-busy", "true");
  try {
    await work();
  } catch (error) {
    say(notice, messageOf(error));
  } finally {
    button.disabled = false;
    button.removeAttribute("aria-busy");
  }
}
