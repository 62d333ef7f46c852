// SQL text, as far as the console has to understand it.

/** What SQLite takes for one thing, whatever is in it; a semicolon; anything else. */
const TOKEN =
  /'[^']*(?:'|$)|"[^"]*(?:"|$)|`[^`]*(?:`|$)|\[[^\]]*(?:\]|$)|--[^\n]*|\/\*(?:[^*]|\*(?!\/))*(?:\*\/|$)|;|\s+|[^\s'"`[;/-]+|./gs;

/**
 * The statements of a text, without their semicolons. A trigger comes in several parts.
 *
 * Every semicolon that SQLite would see ends a part: what is put before each is before each statement.
 */
export function statements(text: string): string[] {
  const parts: string[] = [];
  let part = "";
  let empty = true;
  const end = () => {
    if (!empty) parts.push(part.trim());
    part = "";
    empty = true;
  };
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === ";") {
      end();
      continue;
    }
    part += token;
    if (!/^(\s|--|\/\*)/.test(token)) empty = false;
  }
  end();
  return parts;
}

/** Has SQLite say how it would run each statement, and run none. */
export function explained(text: string): string {
  const explain = (part: string) => (/^explain\b/i.test(part) ? part : `EXPLAIN QUERY PLAN ${part}`);
  return statements(text).map(explain).join("\n;\n");
}

/** A name as SQL has it. */
export function quoted(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

const WORD =
  /(?:'[^']*')+|(?:"[^"]*")+|`[^`]*`|\[[^\]]*\]|--[^\n]*|\/\*.*?(?:\*\/|$)|[-+]?\d*\.\d+|[-+]\d+|[\w$\u0080-\uffff]+|\S/gs;

/** Returns the keywords, names, literals and signs of a statement, without its comments. */
export function words(statement: string): string[] {
  return (statement.match(WORD) ?? []).filter((word) => !/^(--|\/\*)/.test(word));
}
