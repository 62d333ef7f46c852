/** The cluster that the tests are given: the base URLs of a primary and of a replica far from it. */

import assert from "node:assert/strict";

export const PRIMARY = given("TIDEMARK_PRIMARY");
export const REPLICA = given("TIDEMARK_REPLICA");
/** No runtime trusts the certificate of this node. */
export const UNTRUSTED = given("TIDEMARK_UNTRUSTED");
/** This node can suspend databases, because it has tokens. */
export const GUARDED = { url: given("TIDEMARK_GUARDED"), token: given("TIDEMARK_GUARDED_TOKEN") };

function given(name: string): string {
  const value = process.env[name];
  assert.ok(value, `${name} names no node`);
  return value;
}

/** Makes a database that no other test uses, and returns its name. Several runtimes may run the tests. */
export async function newDatabase(purpose: string, reads?: string): Promise<string> {
  const name = `${purpose}-${process.pid}`;
  const answer = await fetch(`${PRIMARY}/client/v4/accounts/tests/d1/database`, {
    method: "POST",
    body: JSON.stringify({ name, reads }),
  });
  assert.equal(answer.status, 200, await answer.text());
  return name;
}
