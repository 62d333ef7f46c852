import { PrismaLibSql } from "@prisma/adapter-libsql";
import { withSqliteCodes } from "tidemark-client/libsql";

/** The adapter of the manual's recipe. */
class Adapter extends PrismaLibSql {
  createClient(config) {
    return withSqliteCodes(super.createClient(config));
  }
}

/** A file gets Prisma's adapter as it is. */
export const adapterFor = (url) => (url.startsWith("file:") ? new PrismaLibSql({ url }) : new Adapter({ url }));
