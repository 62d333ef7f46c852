// A Worker that watches a query and reads a stream through a service binding. It stands beside the package's modules.

import { connect } from "./index.js";

export default {
  async fetch(_request, { NODE }) {
    const db = connect({ url: "http://localhost", database: "worker", fetch: (url, init) => NODE.fetch(url, init) });
    const session = db.withSession();
    await session.prepare("CREATE TABLE t (a)").run();
    const since = session.getBookmark();
    const seen = [];
    const watch = session.prepare("SELECT a FROM t").watch(({ rows }) => seen.push(rows));
    await watch.reach();
    await session.prepare("INSERT INTO t VALUES (7)").run();
    await watch.reach();
    watch.close();
    for await (const { changes } of db.changes({ since })) {
      if (changes.length > 0) return Response.json([...seen, changes[0].after]);
    }
  },
};
