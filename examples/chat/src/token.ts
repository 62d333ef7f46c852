import { createHash, type KeyObject, randomUUID, sign } from "node:crypto";

const LIFETIME_SECONDS = 3600;

const encode = (part: object) => Buffer.from(JSON.stringify(part)).toString("base64url");

/** Signs a token that allows one query with these parameters, and nothing else. `database` is a UUID. */
export function queryToken(key: KeyObject, database: string, sql: string, params: (string | number)[] = []): string {
  const claims = {
    jti: randomUUID(),
    exp: Math.floor(Date.now() / 1000) + LIFETIME_SECONDS,
    tidemark: { query: { database, sql_sha256: createHash("sha256").update(sql).digest("hex"), params } },
  };
  const signed = `${encode({ alg: "EdDSA", typ: "JWT" })}.${encode(claims)}`;
  return `${signed}.${sign(null, Buffer.from(signed), key).toString("base64url")}`;
}
