// What was typed survives a reload of the tab, and what was run can be found again in this browser.

const DRAFT = "tidemark-draft";
const HISTORY = "tidemark-history";
/** Texts that are remembered. */
const HISTORY_MAX = 200;
/** Characters above which a text is not worth its room. */
const TEXT_MAX = 20_000;

export interface Past {
  database: string;
  sql: string;
  /** Milliseconds since 1970. */
  at: number;
}

/** The text that was left in the editor. */
export const draft = (): string | null => sessionStorage.getItem(DRAFT);

export function keepDraft(text: string): void {
  write(sessionStorage, DRAFT, text);
}

/** What was run here, the newest first, each text once. */
export function past(): Past[] {
  try {
    const kept: unknown = JSON.parse(localStorage.getItem(HISTORY) ?? "[]");
    return Array.isArray(kept) ? kept : [];
  } catch {
    return [];
  }
}

export function remember(database: string, sql: string): void {
  if (sql.length > TEXT_MAX) return;
  const others = past().filter((entry) => entry.sql !== sql || entry.database !== database);
  write(localStorage, HISTORY, JSON.stringify([{ database, sql, at: Date.now() }, ...others].slice(0, HISTORY_MAX)));
}

export function forgetPast(): void {
  localStorage.removeItem(HISTORY);
}

/** A browser may have no room, or keep nothing by its user's wish: then nothing is kept. */
function write(storage: Storage, key: string, text: string): void {
  try {
    storage.setItem(key, text);
  } catch {
    storage.removeItem(key);
  }
}
