// Finds the statements that change rows, to ask before they change all, and to count what they changed.

import type { StatementResult } from "./api.js";
import { statements, words } from "./sql.js";

const WRITES = ["INSERT", "REPLACE", "UPDATE", "DELETE"];
/** The column of the statement that the console adds after a write. */
const COUNT = "tidemark_changes";
/** A longer text is sent as it is, because it could outgrow the node's limits. */
const COUNTED_STATEMENTS_MAX = 100;

/** Splits a text into statements, of which a trigger is one. `outer` has the words outside parentheses, in capitals. */
function parsed(text: string): { sql: string; verb: string; outer: string[] }[] {
  const all: ReturnType<typeof parsed> = [];
  let trigger: { sql: string } | undefined;
  for (const sql of statements(text)) {
    let depth = 0;
    const outer: string[] = [];
    for (const word of words(sql)) {
      if (word === "(") depth += 1;
      else if (word === ")") depth -= 1;
      else if (depth === 0) outer.push(word.toUpperCase());
    }
    if (trigger) {
      trigger.sql += `\n;\n${sql}`;
      if (outer[0] === "END") trigger = undefined;
      continue;
    }
    const verb = outer[0] === "WITH" ? outer.find((word) => word === "SELECT" || WRITES.includes(word)) : outer[0];
    all.push({ sql, verb: verb ?? "", outer });
    if (/^CREATE (TEMP\w* )?TRIGGER /.test(outer.join(" "))) trigger = all.at(-1);
  }
  return all;
}

/** Returns each UPDATE and DELETE that has no WHERE of its own. */
export function withoutWhere(text: string): string[] {
  const found = parsed(text).filter(({ verb, outer }) => /^(UPDATE|DELETE)$/.test(verb) && !outer.includes("WHERE"));
  return found.map(({ sql }) => sql);
}

/** Asks for `changes()` after each write. D1's own count includes the rows of triggers and of search indexes. */
export function withCounts(text: string): string {
  const all = parsed(text);
  if (all.length > COUNTED_STATEMENTS_MAX || !all.some(({ verb }) => WRITES.includes(verb))) return text;
  const count = `SELECT changes() AS ${COUNT}`;
  return all.flatMap(({ sql, verb }) => (WRITES.includes(verb) ? [sql, count] : sql)).join("\n;\n");
}

/** Removes the results that `withCounts(text)` has added, and gives each count to its write. */
export function takeCounts(text: string, results: StatementResult[]): StatementResult[] {
  if (parsed(text).length > COUNTED_STATEMENTS_MAX) return results;
  const isCount = (result?: StatementResult) => result?.results?.columns.join() === COUNT;
  return results.flatMap((result, at) => {
    if (isCount(result)) return [];
    const next = results[at + 1];
    // Creating a search index also changes rows.
    if (!isCount(next)) return { ...result, meta: { ...result.meta, changes: 0 } };
    const changes = Number(next?.results?.rows[0]?.[0]);
    return { ...result, meta: { ...result.meta, changes }, changedMore: (result.meta?.changes ?? 0) > changes };
  });
}
