/**
 * Distinguishes a slow request from a dead node and from a dead connection.
 *
 * Neither closes the connection, and `fetch` offers no TCP options. So while an answer is late, the client asks the node's
 * `/health` whether it has the request. The node answers `running`, `absent`, or `ok` if it cannot know.
 *
 * An overloaded node is late with its health checks too. So any answer counts as a sign of life, only a sample of the late requests
 * is checked, and the timeout grows until answers are prompt again.
 */

import type { Fetch } from "./transport.js";

/** The pause before each health check: with other nodes to turn to, and without. */
const INTERVAL_MS = 500;
const ONLY_NODE_INTERVAL_MS = 1500;
/** The first and the longest timeout of a health check. */
const HEALTH_TIMEOUT_MS = 1000;
const HEALTH_TIMEOUT_MAX_MS = 16_000;
/** About this many of a node's requests are checked in each interval. */
const SAMPLE_SIZE = 8;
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
  hasSucceeded: boolean;
  /** Shared by the tries of a call. Nodes that share a URL say `absent` wrongly, so a call believes it at most once. */
  absence: { isBelieved: boolean };
}

/** The requests of a client share only numbers, because a Worker's request may not use another's timers or signals. */
export class Liveness {
  readonly #fetch: Fetch;
  /** For each node: the tries in flight, the tries that it has answered, and how often it was found silent. */
  readonly #counts = new Map<string, { pending: number; answers: number; silences: number }>();
  #timeout = HEALTH_TIMEOUT_MS;

  constructor(fetch: Fetch) {
    this.#fetch = fetch;
  }

  /** Checks the node until `ended` is aborted, and calls `giveUp` if no answer can be expected. */
  monitor(pending: Pending, ended: AbortSignal, giveUp: (reason: string) => void): void {
    const { node, request, hasOtherNodes, absence } = pending;
    const interval = hasOtherNodes ? INTERVAL_MS : ONLY_NODE_INTERVAL_MS;
    const absentMax = ABSENT_MAX_MS + 1000 * Math.floor(pending.bodyLength / CHARACTERS_PER_SECOND);
    const counts = this.#counts.get(node) ?? { pending: 0, answers: 0, silences: 0 };
    this.#counts.set(node, counts);
    counts.pending += 1;
    let { silences } = counts;
    let absences = 0;
    let isLate = false;
    const check = async () => {
      isLate = true;
      const isSuspect = absence.isBelieved && absences > 0;
      if (!isSuspect && Math.random() * counts.pending >= SAMPLE_SIZE) {
        if (counts.silences > silences) return giveUp(`${node} gives no sign of life`);
        next = setTimeout(check, interval);
        return;
      }
      const [answers, timeout] = [counts.answers, this.#timeout];
      const url = `${node}/health?${new URLSearchParams({ request, url: node })}`;
      const state = await ask(this.#fetch, url, timeout, ended);
      if (ended.aborted) return;
      if (state === "silent" && hasOtherNodes && counts.answers === answers) {
        counts.silences += 1;
        this.#timeout = Math.min(2 * timeout, HEALTH_TIMEOUT_MAX_MS);
        return giveUp(`${node} gives no sign of life`);
      }
      silences = counts.silences;
      if (state !== "silent") absences = state === "absent" && !pending.hasHead ? absences + 1 : 0;
      if (absence.isBelieved && (absences - 1) * interval >= absentMax) {
        absence.isBelieved = false;
        return giveUp(`the connection to ${node} is dead`);
      }
      if (hasOtherNodes || (state !== "alive" && !pending.hasHead)) next = setTimeout(check, interval);
    };
    let next = setTimeout(check, interval);
    ended.addEventListener("abort", () => {
      clearTimeout(next);
      counts.pending -= 1;
      if (pending.hasHead) counts.answers += 1;
      if (pending.hasSucceeded && !isLate) this.#timeout = HEALTH_TIMEOUT_MS;
    });
  }
}

type State = "running" | "absent" | "alive" | "silent";

async function ask(fetch: Fetch, url: string, timeout: number, ended: AbortSignal): Promise<State> {
  const silence = new AbortController();
  const stop = () => silence.abort();
  ended.addEventListener("abort", stop);
  const limit = setTimeout(stop, timeout);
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
