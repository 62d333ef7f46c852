// The life of a Prisma project. Writes the outcome of each step to `outcomes.json`.
//
//     node project.mjs URL_TO_PUSH_TO URL_TO_MIGRATE

import { writeFileSync } from "node:fs";
import { adapterFor } from "./adapter.mjs";
import { deploy, migration, push, reset, SCHEMA } from "./engine.mjs";
import { PrismaClient } from "./generated/client.ts";

const EARLIER_SCHEMA = SCHEMA.replace(/^ +role .*\n/m, "");
const WITHOUT_USERS = SCHEMA.replace(/^model User \{[^}]*\}/m, "").replace(/^ +author .*\n/m, "");
const [pushed, migrated] = process.argv.slice(2).map(adapterFor);
const outcomes = {};

async function step(name, work) {
  try {
    const text = JSON.stringify(await work(), (_, value) => (typeof value === "bigint" ? `${value}n` : value));
    outcomes[name] = `gives ${text}`;
  } catch (error) {
    const { constraint, table } = error.meta?.driverAdapterError?.cause ?? {};
    outcomes[name] = `fails with ${error.code ?? error.message}${constraint ? ` ${JSON.stringify({ table, constraint })}` : ""}`;
  }
}

/** Adds a parent and 700 children, under the earlier schema. */
async function fill(db) {
  await db.$executeRaw`INSERT INTO User (id, email) VALUES (1, 'first@example.com')`;
  return db.post.createMany({ data: Array.from({ length: 700 }, (_, n) => ({ title: `post ${n}`, authorId: 1 })) });
}

const everyone = (db) => db.user.findMany({ include: { _count: true } });
const definitions = (db) => db.$queryRaw`SELECT sql FROM sqlite_schema WHERE name NOT LIKE 'sqlite%' ORDER BY name`;

const db = new PrismaClient({ adapter: pushed });
await step("push", () => push(pushed, EARLIER_SCHEMA));
await step("rows before a push", () => fill(db));
await step("push that rebuilds the parent", () => push(pushed, SCHEMA));
await step("children after a push", () => db.post.count());
await step("parents after a push", () => everyone(db));
await step("schema after a push", () => definitions(db));
await step("push without a change", () => push(pushed, SCHEMA));

const other = new PrismaClient({ adapter: migrated });
const texts = [await migration(migrated, null, EARLIER_SCHEMA), await migration(migrated, EARLIER_SCHEMA, SCHEMA)];
await step("migrate", () => deploy(migrated, texts.slice(0, 1)));
await step("rows before a migration", () => fill(other));
await step("migration that rebuilds the parent", () => deploy(migrated, texts));
await step("children after a migration", () => other.post.count());
await step("parents after a migration", () => everyone(other));
await step("schema after a migration", () => definitions(other));
await step("migrate without a change", () => deploy(migrated, texts));
await step("reset", () => reset(migrated));
await step("children after a reset", () => other.post.count());
await step("rows after a reset", () => fill(other));
await step("push that removes the parent", () => push(migrated, WITHOUT_USERS, true));
await step("children of a removed parent", () => other.post.count());

const first = { id: 701 };
const ada = { email: "ada@example.com" };
const include = { posts: { select: { id: true, title: true, tags: true } } };
const tag = (name) => ({ connectOrCreate: { where: { name }, create: { name } } });
const posts = { create: ["one", "two"].map((title) => ({ title, tags: tag("new") })) };
const review = { at: new Date(1e12), views: 2n ** 52n, score: 0.1, scan: Uint8Array.of(0, 255), notes: { a: ["é"] } };
await step("create with create", () => db.user.create({ data: { ...ada, posts }, include }));
await step("create with connect", () => db.post.create({ data: { title: "three", author: { connect: ada } } }));
await step("every type", () => db.review.create({ data: { ...review, post: { connect: first } } }));
await step("nested update", () => {
  const posts = { update: { where: first, data: { tags: tag("old") } }, deleteMany: { title: "two" } };
  return db.user.update({ where: ada, data: { posts }, include });
});
await step("upsert", () => db.user.upsert({ where: ada, create: ada, update: { role: "writer" } }));
await step("batch", () => db.$transaction([db.tag.create({ data: { name: "batch" } }), db.tag.count()]));
await step("nested transaction", () =>
  db.$transaction(async (outer) => {
    await outer.tag.create({ data: { name: "kept" } });
    const inner = outer.$transaction(async (inner) => {
      await inner.tag.create({ data: { name: "undone" } });
      await inner.user.create({ data: ada });
    });
    return [await inner.catch((error) => error.code), await outer.tag.findMany({ orderBy: { name: "asc" } })];
  }),
);

const never = { data: { name: "never" } };
await step("duplicate", () => db.user.create({ data: ada }));
await step("duplicate primary key", () => db.tag.create({ data: { name: "new" } }));
await step("duplicate in a nested write", () => db.post.create({ data: { title: "never", author: { create: ada } } }));
await step("duplicate in a batch", () => db.$transaction([db.tag.create(never), db.tag.create(never)]));
await step("missing parent", () => db.post.create({ data: { title: "never", authorId: 404 } }));
await step("restricted deletion", () => db.post.delete({ where: first }));
await step("connect to nothing", () => db.post.create({ data: { title: "never", author: { connect: { id: 404 } } } }));
await step("update of nothing", () => db.user.update({ where: { id: 404 }, data: { role: "never" } }));
await step("duplicate in raw SQL", () => db.$executeRaw`INSERT INTO Tag VALUES ('new')`);
await step("rows after the errors", () => Promise.all([db.tag.count({ where: never.data }), db.post.count({ where: { title: "never" } })]));
await step("cascade", async () => [await db.user.delete({ where: { id: 1 } }), await db.post.count()]);

// The database now differs from the schema.
const createTag = () => db.tag.create(never);
await db.$executeRaw`CREATE TRIGGER closed BEFORE INSERT ON Tag BEGIN SELECT raise(ABORT, 'closed'); END`;
await step("refusal by a trigger", createTag);
await db.$executeRaw`DELETE FROM _PostToTag`;
await db.$executeRaw`DROP TABLE Tag`;
await step("missing table", createTag);
await db.$executeRaw`CREATE TABLE Tag (title)`;
await step("missing column", createTag);
await db.$executeRaw`DROP TABLE Tag`;
await db.$executeRaw`CREATE TABLE Tag (name TEXT PRIMARY KEY, needed NOT NULL)`;
await step("missing value", createTag);

writeFileSync("outcomes.json", JSON.stringify(outcomes));
// The schema engine leaves timers behind, which would keep the process for a minute.
process.exit();
