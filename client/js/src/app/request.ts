/**
 * One call of a named statement over HTTP, with its retries.
 *
 * A write keeps its id, so it counts once. While its outcome is unknown it is sent again, for less time than nodes remember ids.
 */

import type { Connection } from "../connection.js";
import { TidemarkError } from "../error.js";
import { isRetryable, type Miss } from "../failure.js";
import { named } from "../result.js";
import { claimsOf } from "../token.js";
import { type Call, type Reply, randomUuid } from "../transport.js";
import { decode } from "../values.js";
import type { Rows } from "./rows.js";

const UNKNOWN_RETRY_MS = 10 * 60_000;
const UNKNOWN_PAUSE_MS = 200;
/** Proxies pass a URL of this length. A longer read is sent as a POST, which the leader answers. */
const URL_LENGTH_MAX = 7000;
/** These claims differ between two tokens of the same sign-in. Clerk has the age of the last check in `fva`. */
const PASSING_CLAIMS = ["exp", "iat", "nbf", "jti", "at_hash", "fva"];

export interface Request {
  /** The path of the app's routes. */
  base: string;
  name: string;
  /** The JSON of the arguments. */
  args: string;
  isRead: boolean;
  /** The session's bookmark, if it has one. */
  after: string | null;
  token: string;
  /** Returns a new token after a node has refused this one. */
  renew(): Promise<string>;
  /** Whether the user who made the call is still there. */
  isWanted(): boolean;
  onBookmark(bookmark: string): void;
}

export async function send({ transport, deadline }: Connection, request: Request): Promise<Rows> {
  const { base, name, args, isRead, after, onBookmark } = request;
  const path = `${base}/call/${encodeURIComponent(name)}`;
  const url = `${path}?${new URLSearchParams({ args, ...(after && { after }) })}`;
  const [id, tries, began] = [randomUuid(), {}, performance.now()];
  let { token } = request;
  let last: Miss | undefined;
  let hasRenewed = false;
  let wasSlow = false;
  const interpret = (miss: Miss): Miss => {
    last = miss;
    // A read changes nothing, so its outcome is never unknown.
    return isRead && miss.kind === "unknown" ? { ...miss, kind: "unavailable" } : miss;
  };
  const how = isRead && url.length <= URL_LENGTH_MAX ? { method: "GET" as const, path: url, body: null } : undefined;
  for (;;) {
    const headers = { authorization: `Bearer ${token}` };
    const rest = { headers, deadline, session: undefined, interpret, onBookmark, prefix: () => name };
    const call: Call = { ...(how ?? { method: "POST", path, body: args }), ...rest };
    const outcome = await transport.call(call, (reply) => reply, id, tries).catch((error: TidemarkError) => error);
    if (!(outcome instanceof Error)) return rowsOf(name, outcome, isRead);
    const miss = last as Miss;
    const mayGoOn = outcome.outcome === "unknown" && performance.now() - began < UNKNOWN_RETRY_MS && request.isWanted();
    if (miss.kind === "unauthenticated" && !hasRenewed) {
      hasRenewed = true;
      const renewed = await request.renew().catch(() => token);
      // With other claims the call could reach another database, which does not know its id.
      const isSame = lasting(renewed) === lasting(token);
      token = renewed;
      if (isSame) continue;
    } else if (miss.kind === "deadline" && !wasSlow && performance.now() - began < deadline / 2) {
      // A user's time in SQLite is short, so a stall of the node may have used it up.
      wasSlow = true;
      continue;
    } else if (mayGoOn && isRetryable(miss)) {
      hasRenewed = false;
      await new Promise((resolve) => setTimeout(resolve, Math.max(miss.wait, UNKNOWN_PAUSE_MS)));
      continue;
    }
    const { kind = miss.kind, reason } = miss.ofApp ?? {};
    const particulars = { outcome: outcome.outcome, kind: isRead && kind === "unknown" ? "unavailable" : kind };
    throw new TidemarkError(name, miss.reason, { ...particulars, reason, request: id });
  }
}

function lasting(token: string): string {
  return JSON.stringify(Object.entries(claimsOf(token)).filter(([name]) => !PASSING_CLAIMS.includes(name)));
}

function rowsOf(name: string, { text, request }: Reply, isRead: boolean): Rows {
  let answer: { columns?: unknown; rows?: unknown; rows_omitted?: boolean } | undefined;
  try {
    answer = decode(text, "exact") as typeof answer;
  } catch {
    answer = undefined;
  }
  if (!Array.isArray(answer?.columns) || !Array.isArray(answer.rows)) {
    const reason = `the call was answered, but not by a node: ${text.slice(0, 200)}`;
    throw new TidemarkError(name, reason, { outcome: isRead ? "failed" : "unknown", request });
  }
  if (answer.rows_omitted) {
    throw new TidemarkError(name, "the call took effect, but its rows were not kept", {
      outcome: "committed",
      request,
    });
  }
  return named(answer.columns, answer.rows);
}
