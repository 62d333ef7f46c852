// The SQL editor: the text field that the page comes with, which works at once, and CodeMirror when that has arrived.
//
// What was typed, the selection and the focus go over. Without CodeMirror the field goes on as it is.

import { $ } from "./dom.js";

/** Milliseconds between two looks whether somebody is in the middle of something. */
const BUSY_WAIT_MS = 200;
/** Lines that the field shows. */
const ROWS = { min: 7, max: 15 };

interface Settings {
  label: string;
  text: string;
  hint: string;
  /** Called for Ctrl+Enter or Command+Enter. */
  run: () => void;
  /** Called with each new text. */
  changed: (text: string) => void;
}

export type Schema = Record<string, string[]>;

/** What an editor does, whichever it is. */
interface Editing {
  /** What is to be run: the selection, or all. */
  readonly chosen: string;
  text: string;
  /** Tables and their columns, to complete. */
  schema: Schema;
  focus(): void;
}

export class Editor implements Editing {
  readonly #host: HTMLElement;
  readonly #settings: Settings;
  readonly #field = $<HTMLTextAreaElement>("sql");
  #now: Editing;
  #schema: Schema = {};

  /** An editor in `host`. What was typed before there was a script counts more than `settings.text`. */
  constructor(host: HTMLElement, settings: Settings) {
    this.#host = host;
    this.#settings = settings;
    const field = this.#field;
    const changed = () => {
      const lines = field.value.split("\n").length;
      field.rows = Math.min(Math.max(lines, ROWS.min), ROWS.max);
      settings.changed(field.value);
    };
    this.#now = plain(field, changed);
    field.value ||= settings.text;
    if (field.value) changed();
    field.addEventListener("input", changed);
    field.addEventListener("keydown", (event) => {
      if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      settings.run();
    });
  }

  get chosen(): string {
    return this.#now.chosen;
  }

  get text(): string {
    return this.#now.text;
  }

  set text(text: string) {
    this.#now.text = text;
  }

  get schema(): Schema {
    return this.#schema;
  }

  set schema(schema: Schema) {
    this.#schema = schema;
    this.#now.schema = schema;
  }

  focus(): void {
    this.#now.focus();
  }

  /** Loads CodeMirror and goes on with it. */
  async grow(): Promise<void> {
    const field = this.#field;
    let composes = false;
    field.addEventListener("compositionstart", () => (composes = true));
    field.addEventListener("compositionend", () => (composes = false));
    const { CodeMirror } = await import("./codemirror.js");
    // Not while a text is being selected, or a character is being put together.
    while (composes || field.matches(":active")) await new Promise((done) => setTimeout(done, BUSY_WAIT_MS));
    const hadFocus = document.activeElement === field;
    const { value: text, selectionStart: from, selectionEnd: to, scrollTop } = field;
    const full = new CodeMirror(this.#host, { ...this.#settings, text, from, to });
    full.schema = this.#schema;
    full.view.scrollDOM.scrollTop = scrollTop;
    this.#now = full;
    if (hadFocus) full.focus();
    field.remove();
  }
}

function plain(field: HTMLTextAreaElement, changed: () => void): Editing {
  return {
    get chosen() {
      const { value, selectionStart, selectionEnd } = field;
      return selectionStart === selectionEnd ? value : value.slice(selectionStart, selectionEnd);
    },
    get text() {
      return field.value;
    },
    set text(text: string) {
      field.value = text;
      changed();
    },
    // It completes nothing.
    schema: {},
    focus: () => field.focus(),
  };
}
