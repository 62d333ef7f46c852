import { connectAdmin } from "tidemark-client/admin";

export const PREFIX = "tenant-";

export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`The variable ${name} is not set.`);
  return value;
}

/** The command `tidemark` reads the same two variables. */
export const url = setting("TIDEMARK_URL");
export const adminToken = setting("TIDEMARK_TOKEN");
export const admin = connectAdmin({ url, token: adminToken });
