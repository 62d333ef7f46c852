// Creates posts with `connect`, which reads and then writes in one transaction, while other tables get 50 writes a second.
//
//     node afar.mjs URL_AT_THE_PRIMARY URL_AT_A_REPLICA

import assert from "node:assert/strict";
import { createClient } from "@libsql/client";
import { adapterFor } from "./adapter.mjs";
import { push, SCHEMA } from "./engine.mjs";
import { PrismaClient } from "./generated/client.ts";

const [POSTS, WRITES_PER_SECOND] = [100, 50];
const [primary, replica] = process.argv.slice(2);
const near = createClient({ url: primary });
const far = new PrismaClient({ adapter: adapterFor(replica) });
const ada = { email: "ada@example.com" };

await push(adapterFor(primary), SCHEMA);
await near.executeMultiple("CREATE TABLE log0 (id INTEGER PRIMARY KEY, text); CREATE TABLE log1 (id INTEGER PRIMARY KEY, text)");
await far.user.create({ data: ada });

// The writes keep their rate even if a timer is late. Their rows are large enough to make the file grow.
const [start, writes] = [performance.now(), []];
const timer = setInterval(() => {
  while (writes.length < ((performance.now() - start) / 1000) * WRITES_PER_SECOND) {
    writes.push(near.execute(`INSERT INTO log${writes.length % 2} (text) VALUES (randomblob(500))`));
  }
}, 1000 / WRITES_PER_SECOND);

const failures = [];
for (let n = 0; n < POSTS; n++) {
  await far.post.create({ data: { title: `post ${n}`, author: { connect: ada } } }).catch((error) => failures.push(error));
}
clearInterval(timer);
await Promise.all(writes);
const seconds = Math.round((performance.now() - start) / 1000);
console.log(`${POSTS - failures.length} of ${POSTS} succeeded, beside ${writes.length} writes in ${seconds} s`);
assert.ifError(failures[0]);
assert.equal(await far.post.count({ where: { author: ada } }), POSTS);
// The schema engine leaves timers behind, which would keep the process for a minute.
process.exit();
