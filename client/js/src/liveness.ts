/**
 * Distinguishes a slow request from a dead node and from a dead connection.
 *
 * Neither closes the connection, and `fetch` offers no TCP options. So while an answer is late, the client asks the node's
 * `/health` whether it has the request. The node answers `running`, `absent`, or `ok` if it cannot know.
 */

import type { Fetch } from "./transport.js";

/** The pause before each health check: with other nodes to turn to, and without. */
const INTERVAL_MS = 500;
const ONLY_NODE_INTERVAL_MS = 1500;
const HEALTH_TIMEOUT_MS = 1000;
/** A request or its answer may be on the way for this long, which allows for several lost packets. */
const ABSENT_MAX_MS = 3000;
/** A proxy may pass a request on only once it has the whole body. This is the slowest upload that is allowed for. */
const CHARACTERS_PER_SECOND = 4000;

/** One try of a request. */
export interface Pending {
  node: string;
  request: string;
  hasOtherNodes: boolean;
  bodyLength: number;
  /** Whether the head of the answer has arrived. The node no longer lists the request then. */
  hasHead: boolean;
  /** Shared by the tries of a call. Nodes that share a URL say `absent` wrongly, so a call believes it at most once. */
  absence: { isBelieved: boolean };
}

/** Checks the node until `ended` is aborted, and calls `giveUp` if no answer can be expected. */
export function monitor(fetch: Fetch, pending: Pending, ended: AbortSignal, giveUp: (reason: string) => void): void {
  const { node, request, hasOtherNodes, absence } = pending;
  const interval = hasOtherNodes ? INTERVAL_MS : ONLY_NODE_INTERVAL_MS;
  const absentMax = ABSENT_MAX_MS + 1000 * Math.floor(pending.bodyLength / CHARACTERS_PER_SECOND);
  let absences = 0;
  const check = async () => {
    const state = await ask(fetch, `${node}/health?${new URLSearchParams({ request, url: node })}`, ended);
    if (ended.aborted) return;
    if (state === "silent" && hasOtherNodes) return giveUp(`${node} gives no sign of life`);
    if (state !== "silent") absences = state === "absent" && !pending.hasHead ? absences + 1 : 0;
    if (absence.isBelieved && (absences - 1) * interval >= absentMax) {
      absence.isBelieved = false;
      return giveUp(`the connection to ${node} is dead`);
    }
    if (hasOtherNodes || (state !== "alive" && !pending.hasHead)) next = setTimeout(check, interval);
  };
  let next = setTimeout(check, interval);
  ended.addEventListener("abort", () => clearTimeout(next));
}

async function ask(fetch: Fetch, url: string, ended: AbortSignal): Promise<"running" | "absent" | "alive" | "silent"> {
  const silence = new AbortController();
  const stop = () => silence.abort();
  ended.addEventListener("abort", stop);
  const limit = setTimeout(stop, HEALTH_TIMEOUT_MS);
  try {
    const text = await (await fetch(url, { signal: silence.signal })).text();
    return text === "running" || text === "absent" ? text : "alive";
  } catch {
    // A node that shuts down refuses connections, but finishes its requests.
    return silence.signal.aborted ? "silent" : "alive";
  } finally {
    clearTimeout(limit);
    ended.removeEventListener("abort", stop);
  }
}
