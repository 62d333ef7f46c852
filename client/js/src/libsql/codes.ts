/** SQLite's numeric codes, which libSQL's protocol does not carry. */

/** The extended codes of constraints, by the start of SQLite's message. A primary key has the message of a unique one. */
const CONSTRAINTS: Record<string, number> = { UNIQUE: 2067, "FOREIGN KEY": 787, "NOT NULL": 1299, CHECK: 275 };
const CONSTRAINT = /^(?:SQLITE_CONSTRAINT: )+SQLite error: ([A-Z ]+) constraint failed/;
const SQLITE_BUSY = 5;

/**
 * Wraps a client of `@libsql/client`, so that a violated constraint and a busy database have a `rawCode`, as they do on a file.
 * Prisma chooses its own codes by it.
 */
export function withSqliteCodes<Client extends object>(client: Client): Client {
  return new Proxy(client, {
    get(target, name) {
      const member: unknown = Reflect.get(target, name);
      if (typeof member !== "function") return member;
      return (...args: unknown[]) => {
        const result = member.apply(target, args);
        if (!(result instanceof Promise)) return result;
        return result.then((value) => (name === "transaction" ? withSqliteCodes(value) : value), addCode);
      };
    },
  });
}

function addCode(error: Error & { code?: string; rawCode?: number | undefined }): never {
  const code = error.code === "SQLITE_BUSY" ? SQLITE_BUSY : CONSTRAINTS[CONSTRAINT.exec(error.message)?.[1] ?? ""];
  if (code) error.rawCode ??= code;
  throw error;
}
