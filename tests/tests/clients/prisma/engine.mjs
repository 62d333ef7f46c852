// Prisma's schema engine, which reaches a database through a driver adapter.

import { readFile } from "node:fs/promises";
import { bindMigrationAwareSqlAdapterFactory } from "@prisma/driver-adapter-utils";
import * as glue from "@prisma/schema-engine-wasm/schema_engine_bg";

const code = await readFile(new URL("schema_engine_bg.wasm", import.meta.resolve("@prisma/schema-engine-wasm")));
const { instance } = await WebAssembly.instantiate(code, { "./schema_engine_bg.js": glue });
glue.__wbg_set_wasm(instance.exports);
instance.exports.__wbindgen_start();

const filters = { externalTables: [], externalEnums: [] };
const files = (content) => ({ files: [{ path: "schema.prisma", content }] });
const open = (adapter, schema) =>
  glue.SchemaEngine.new({ datamodels: [["schema.prisma", schema]] }, () => {}, bindMigrationAwareSqlAdapterFactory(adapter));

export const SCHEMA = await readFile("schema.prisma", "utf8");

/** Does what `prisma db push` does. */
export async function push(adapter, schema, force = false) {
  return (await open(adapter, schema)).schemaPush({ force, schema: files(schema), filters });
}

/** Does what `prisma migrate reset` does first. */
export async function reset(adapter) {
  return (await open(adapter, SCHEMA)).reset({ filter: filters });
}

/** Returns the SQL that `prisma migrate dev` writes for a change of the schema. */
export async function migration(adapter, before, after) {
  const target = (schema) => (schema ? { tag: "schemaDatamodel", ...files(schema) } : { tag: "empty" });
  const change = { from: target(before), to: target(after), script: true, exitCode: null, filters };
  return (await (await open(adapter, after)).diff(change)).stdout;
}

/** Does what `prisma migrate deploy` does with these texts of migrations. */
export async function deploy(adapter, texts) {
  const migrationDirectories = texts.map((value, index) => ({
    path: `${index}_step`,
    migrationFile: { path: "migration.sql", content: { tag: "ok", value } },
  }));
  const lockfile = { path: "migration_lock.toml", content: 'provider = "sqlite"' };
  const migrationsList = { baseDir: "migrations", lockfile, shadowDbInitScript: "", migrationDirectories };
  return (await open(adapter, SCHEMA)).applyMigrations({ migrationsList, filters });
}
