/** At stake: drivers that others wrote for libSQL work before a replica, unchanged, with migrations and transactions. */

import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import type { Config } from "@libsql/client";
import { PrismaLibSql } from "@prisma/adapter-libsql";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { migrate } from "drizzle-orm/libsql/migrator";
import { withSqliteCodes } from "tidemark-client/libsql";
import { newDatabase, REPLICA } from "./cluster.js";
import { PrismaClient } from "./generated/client.js";
import { schema, TABLES } from "./library.js";

async function newUrl(purpose: string) {
  return `${REPLICA}/db/${await newDatabase(purpose)}/`;
}

/** A folder as drizzle-kit writes it, with one migration. */
async function migrations() {
  const folder = await mkdtemp(join(tmpdir(), "migrations-"));
  await mkdir(join(folder, "meta"));
  const entries = [{ idx: 0, version: "6", when: 1, tag: "0000_tables", breakpoints: true }];
  await writeFile(join(folder, "meta", "_journal.json"), JSON.stringify({ version: "7", dialect: "sqlite", entries }));
  await writeFile(join(folder, "0000_tables.sql"), TABLES.join(";\n--> statement-breakpoint\n"));
  return folder;
}

test("drizzle", async () => {
  const { users, posts } = schema;
  const db = drizzle({ connection: { url: await newUrl("libsql-drizzle") }, schema });
  const migrationsFolder = await migrations();
  // Whoever starts an application a second time migrates a second time.
  await migrate(db, { migrationsFolder });
  await migrate(db, { migrationsFolder });
  await rm(migrationsFolder, { recursive: true });

  const [ada] = await db.insert(users).values({ email: "ada@example.com" }).returning();
  assert.ok(ada);
  await db.transaction(async (tx) => {
    await tx.insert(posts).values({ title: "first", cover: Buffer.of(0, 255), authorId: ada.id });
    const failed = tx.transaction(async (nested) => {
      await nested.insert(posts).values({ title: "never", authorId: ada.id });
      nested.rollback();
    });
    await assert.rejects(failed);
    await tx.insert(posts).values({ title: "second", authorId: ada.id });
  });
  const all = await db.query.users.findMany({ with: { posts: { columns: { title: true } } } });
  assert.deepEqual(all, [{ ...ada, posts: [{ title: "first" }, { title: "second" }] }]);
  const [found] = await db.select({ cover: posts.cover }).from(posts).where(eq(posts.title, "first"));
  assert.deepEqual(found?.cover, Buffer.of(0, 255));
  db.$client.close();
});

test("Prisma", async () => {
  const url = await newUrl("libsql-prisma");
  class Adapter extends PrismaLibSql {
    override createClient(config: Config) {
      return withSqliteCodes(super.createClient(config));
    }
  }
  const prisma = new PrismaClient({ adapter: new Adapter({ url }) });
  for (const sql of TABLES) {
    await prisma.$executeRawUnsafe(sql);
  }
  const made = await prisma.user.create({
    data: { email: "ada@example.com", posts: { create: [{ title: "first", views: 7n }] } },
    include: { posts: true },
  });
  assert.equal(made.posts[0]?.views, 7n);
  const failed = prisma.$transaction(async (tx) => {
    await tx.post.create({ data: { title: "never", authorId: made.id } });
    await tx.user.create({ data: { email: "ada@example.com" } });
  });
  await assert.rejects(failed, { code: "P2002" });
  await assert.rejects(prisma.post.create({ data: { title: "never", authorId: 404 } }), { code: "P2003" });
  // The manual lists this fault of the adapter as it is.
  const plain = new PrismaClient({ adapter: new PrismaLibSql({ url }) });
  await assert.rejects(plain.user.create({ data: { email: "ada@example.com" } }), { code: "P2039" });
  await plain.$disconnect();
  assert.equal(await prisma.post.count(), 1);
  await prisma.$disconnect();
});
