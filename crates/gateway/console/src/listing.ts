// Adds the databases that this node has no copy of: those of other cells, and those that nobody has read here.

import { ask, databasesPath } from "./api.js";

const EVERY_MS = 3000;
/** A database beyond these is opened by its address. */
const LISTED_MAX = 1000;

export interface Database {
  uuid: string;
  /** The catalogue's is empty. */
  name: string;
  /** This and the cell are known only in a cluster of several cells. */
  running_in_region?: string;
  cell?: number;
}

interface Status {
  role: "primary" | "replica";
  databases: Database[];
  cell_id?: number;
}

let listed: Database[] = [];
let total = 0;
let askedAt = 0;

async function refresh(): Promise<void> {
  askedAt = Date.now();
  const options = { headers: { "tidemark-deadline": "2s" }, wait: EVERY_MS };
  // The last list stays. The top of the page reports a cell that is away.
  const reply = await ask(databasesPath(`?per_page=${LISTED_MAX}`), options).catch(() => null);
  listed = reply?.result ?? listed;
  if (reply) total = JSON.parse(reply.text).result_info.total_count;
}

/** Returns how many databases are missing from a list of this length. */
export const unlisted = (length: number): number => Math.max(total - length, 0);

/** Returns the databases of a node's status, and the cluster's others. Only the first call waits for them. */
export async function allDatabases(status: Status): Promise<Database[]> {
  const held = status.databases.filter(({ name }) => name !== "");
  const hasCatalogue = status.role === "primary" || held.length < status.databases.length;
  if (hasCatalogue && status.cell_id === undefined) return held;
  if (askedAt === 0) await refresh();
  else if (Date.now() - askedAt >= EVERY_MS) void refresh();
  const byName = new Map(listed.map((database) => [database.name, database]));
  for (const database of held) byName.set(database.name, { ...byName.get(database.name), ...database });
  return [...byName.values()];
}
