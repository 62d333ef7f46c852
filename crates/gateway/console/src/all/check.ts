// Reads which migrations some databases have applied, and compares the databases with each other.

import { ApiError, run } from "../api.js";
import { messageOf } from "../dom.js";
import type { Named } from "./names.js";

/** A browser has six connections to a node, and the rest of the console needs some. */
const AT_ONCE = 4;

export type State = "behind" | "unread" | "current" | "unchecked";

export class Check {
  /** The migrations of each database that has answered, in the order in which it applied them, by UUID. */
  readonly applied = new Map<string, Set<string>>();
  /** Why a database could not be read, by UUID. */
  readonly failures = new Map<string, string>();
  /** The migrations that any of the databases has applied. */
  readonly known = new Set<string>();
  readonly databases: Named[];
  /** Databases with the same migrations share one set. */
  readonly #shared = new Map<string, Set<string>>();
  readonly #end = new AbortController();

  constructor(databases: Named[]) {
    this.databases = databases;
  }

  /** Returns when all databases were asked, or when the check is stopped. */
  async run(): Promise<void> {
    const waiting = this.databases.values();
    const work = async () => {
      for (const { uuid } of waiting) if (!this.#end.signal.aborted) await this.#read(uuid);
    };
    await Promise.all(Array.from({ length: AT_ONCE }, work));
  }

  stop(): void {
    this.#end.abort();
  }

  stateOf(uuid: string): State {
    const applied = this.applied.get(uuid);
    if (applied) return applied.size < this.known.size ? "behind" : "current";
    return this.failures.has(uuid) ? "unread" : "unchecked";
  }

  missingIn(uuid: string): string[] {
    return [...this.known].filter((name) => !this.applied.get(uuid)?.has(name)).sort();
  }

  async #read(uuid: string): Promise<void> {
    try {
      const names = await readLedger(uuid, this.#end.signal);
      const key = JSON.stringify(names);
      const applied = this.#shared.get(key) ?? new Set(names);
      this.#shared.set(key, applied);
      this.applied.set(uuid, applied);
      for (const name of names) this.known.add(name);
    } catch (error) {
      if (!this.#end.signal.aborted) this.failures.set(uuid, messageOf(error));
    }
  }
}

/** The leader answers, because the request has no bookmark. */
async function readLedger(uuid: string, stop: AbortSignal): Promise<string[]> {
  try {
    const { results } = await run(uuid, "SELECT name FROM d1_migrations ORDER BY rowid", { stop });
    return (results[0]?.results?.rows ?? []).map(([name]) => String(name));
  } catch (error) {
    if (error instanceof ApiError && error.kind === "sql" && error.message.startsWith("no such table")) return [];
    throw error;
  }
}
