// Every call of @libsql/client, as its users make them.
// Arguments: the folder of the package, and base URLs of nodes; DATABASE names a database.

import assert from "node:assert/strict";
import { createRequire } from "node:module";

const [folder, ...nodes] = process.argv.slice(2);
const { createClient } = createRequire(`${folder}/package.json`)("@libsql/client");

async function failure(promise) {
  try {
    await promise;
  } catch (error) {
    return error;
  }
  assert.fail("it should have failed");
}

async function everyCall(client, table) {
  const made = await client.execute(
    `CREATE TABLE ${table} (id INTEGER PRIMARY KEY, name TEXT UNIQUE, price REAL, photo BLOB, at DATETIME)`,
  );
  assert.equal(made.rowsAffected, 0);

  const photo = new Uint8Array([222, 173, 190, 239]);
  const first = await client.execute({
    sql: `INSERT INTO ${table} VALUES (?, ?, ?, ?, ?)`,
    args: [9007199254740993n, "näme", 1.5, photo, null],
  });
  assert.equal(first.rowsAffected, 1);
  assert.equal(first.lastInsertRowid, 9007199254740993n);
  const second = await client.execute({
    sql: `INSERT INTO ${table} (name, price) VALUES (:name, $price) RETURNING id, name`,
    args: { name: "second", price: 7 },
  });
  assert.deepEqual(second.columns, ["id", "name"]);
  assert.equal(second.rows[0].name, "second");

  // At once, and at whichever node was written.
  const read = await client.execute(`SELECT * FROM ${table} ORDER BY id`);
  assert.deepEqual(read.columnTypes, ["INTEGER", "TEXT", "REAL", "BLOB", "DATETIME"]);
  const row = read.rows[0];
  assert.equal(row.id, 9007199254740993n);
  assert.equal(row.name, "näme");
  assert.equal(row.price, 1.5);
  assert.deepEqual(new Uint8Array(row.photo), photo);
  assert.equal(row.at, null);
  const updated = await client.execute(`UPDATE ${table} SET price = price + 1`);
  assert.equal(updated.rowsAffected, 2);
  assert.equal(updated.lastInsertRowid, undefined);

  const results = await client.batch(
    [
      [`INSERT INTO ${table} (id, name) VALUES (?, ?)`, [1, "one"]],
      [`INSERT INTO ${table} (id, name) VALUES (?, ?)`, [2, "two"]],
      `SELECT count(*) AS n FROM ${table}`,
    ],
    "write",
  );
  assert.equal(results[1].lastInsertRowid, 2n);
  assert.equal(results[2].rows[0].n, 4n);
  const reads = await client.batch([`SELECT count(*) AS n FROM ${table}`, "SELECT 1 AS one"], "read");
  assert.equal(reads[0].rows[0].n, 4n);

  // All or nothing, and the error is that of the statement that failed.
  const broken = await failure(
    client.batch(
      [
        `INSERT INTO ${table} (id, name) VALUES (3, 'three')`,
        `INSERT INTO ${table} (id, name) VALUES (4, 'two')`,
        `INSERT INTO ${table} (id, name) VALUES (5, 'five')`,
      ],
      "write",
    ),
  );
  assert.equal(broken.code, "SQLITE_CONSTRAINT");
  assert.match(broken.message, new RegExp(`UNIQUE constraint failed: ${table}.name`));
  assert.equal(broken.statementIndex, 1);
  const left = await client.execute(`SELECT count(*) AS n FROM ${table}`);
  assert.equal(left.rows[0].n, 4n);

  const missing = await failure(client.execute("SELECT * FROM nowhere"));
  assert.match(missing.message, /no such table: nowhere/);
  const misspelt = await failure(client.execute("SELEKT 1"));
  assert.equal(misspelt.code, "SQL_INPUT_ERROR");
  const few = await failure(client.execute({ sql: "SELECT ?, ?", args: [1] }));
  assert.equal(few.code, "ARGS_INVALID");

  // A table made anew while others refer to it.
  await client.executeMultiple(`
    PRAGMA journal_mode = WAL;
    CREATE TABLE ${table}_items (id INTEGER PRIMARY KEY, of INTEGER NOT NULL REFERENCES ${table} (id));
    CREATE TRIGGER ${table}_t AFTER INSERT ON ${table}_items BEGIN UPDATE ${table} SET price = 0; SELECT 1; END;
    BEGIN; INSERT INTO ${table}_items VALUES (1, 1); COMMIT;
  `);
  await client.migrate([
    `CREATE TABLE ${table}_new (id INTEGER PRIMARY KEY, name TEXT NOT NULL)`,
    `INSERT INTO ${table}_new SELECT id, name FROM ${table}`,
    `DROP TRIGGER ${table}_t`,
    `DROP TABLE ${table}`,
    `ALTER TABLE ${table}_new RENAME TO ${table}`,
  ]);
  const orphan = await failure(client.execute(`INSERT INTO ${table}_items VALUES (2, 99)`));
  assert.match(orphan.message, /FOREIGN KEY constraint failed/);
  const kept = await client.execute(`SELECT i.id FROM ${table}_items i JOIN ${table} t ON t.id = i.of`);
  assert.equal(kept.rows.length, 1);

  await transactions(client, table);
}

// Transactions that stay open while the program does other things.
async function transactions(client, table) {
  const count = async (through) => (await through.execute(`SELECT count(*) AS n FROM ${table}`)).rows[0].n;
  const before = await count(client);
  const insert = (id) => ({ sql: `INSERT INTO ${table} (id, name) VALUES (?, ?)`, args: [id, `n${id}`] });

  const kept = await client.transaction("write");
  assert.equal((await kept.execute(insert(100))).lastInsertRowid, 100n);
  assert.equal(await count(kept), before + 1n);
  assert.equal(await count(client), before);
  const twice = await failure(kept.execute(insert(100)));
  assert.equal(twice.code, "SQLITE_CONSTRAINT");
  await kept.batch([insert(101), insert(102)]);
  await kept.executeMultiple(`SAVEPOINT a; DELETE FROM ${table} WHERE id BETWEEN 100 AND 102; ROLLBACK TO a; RELEASE a;`);
  await kept.commit();
  assert.equal(kept.closed, true);
  assert.equal(await count(client), before + 3n);

  for (const end of ["rollback", "close"]) {
    const undone = await client.transaction("deferred");
    await undone.execute(`DELETE FROM ${table} WHERE id BETWEEN 100 AND 102`);
    assert.equal(await count(undone), before);
    await undone[end]();
    assert.equal(await count(client), before + 3n);
  }
  // One state, whatever others do meanwhile, and nobody waits.
  const read = await client.transaction("read");
  assert.equal(await count(read), before + 3n);
  const deferred = await client.transaction("deferred");
  assert.equal(await count(deferred), before + 3n);
  await client.execute(insert(103));
  assert.equal(await count(read), before + 3n);
  const readonly = await failure(read.execute(insert(104)));
  assert.equal(readonly.code, "SQLITE_READONLY");
  await read.commit();
  const late = await failure(deferred.execute(insert(104)));
  assert.equal(late.code, "SQLITE_BUSY");
  await deferred.rollback();
  const again = await client.transaction("deferred");
  assert.equal(await count(again), before + 4n);
  await again.execute(insert(104));
  await again.commit();
  assert.equal(await count(client), before + 5n);
  const written = await failure(client.batch([insert(105)], "read"));
  assert.equal(written.code, "SQLITE_READONLY");
}

// Whoever is gone with a transaction keeps nobody waiting. Otherwise the leader logs that it undid the transaction,
// which the caller of this script looks for.
async function leave(url, table) {
  const gone = createClient({ url });
  const open = await gone.transaction("write");
  await open.execute(`DELETE FROM ${table} WHERE id >= 100`);
  gone.close();
  const client = createClient({ url, intMode: "bigint" });
  await client.execute({ sql: `INSERT INTO ${table} (id, name) VALUES (200, 'after')`, args: [] });
  assert.ok((await client.execute(`SELECT count(*) AS n FROM ${table}`)).rows[0].n > 1n);
  client.close();
}

for (const [at, node] of nodes.entries()) {
  for (const scheme of ["http", "ws"]) {
    const url = `${node.replace("http", scheme)}/db/${process.env.DATABASE}/`;
    const client = createClient({ url, intMode: "bigint", authToken: "any" });
    await everyCall(client, `${scheme}${at}`);
    client.close();
    if (scheme === "ws") await leave(url, `${scheme}${at}`);
  }
}
console.log("every call was made");
