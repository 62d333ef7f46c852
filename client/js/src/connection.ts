/** Checks the options that say how to reach a cluster. */

import { refused } from "./error.js";
import { Nodes } from "./nodes.js";
import { type Fetch, Transport } from "./transport.js";

const DEADLINE_DEFAULT_MS = 10_000;
export const DEADLINE_MAX_MS = 120_000;

/** How to reach a cluster. */
export interface ConnectionOptions {
  /** Base URL of a node, any of the cluster. Of several the next is asked when one fails. */
  url: string | readonly string[];
  /** The bearer token. By default none is sent. */
  token?: string | undefined;
  /** Milliseconds that a request may take, retries included: up to 120,000, by default 10,000. */
  deadline?: number | undefined;
  /** What sends the requests. By default the program's own `fetch`. */
  fetch?: Fetch | undefined;
}

/** What all requests to a cluster have in common. */
export interface Connection {
  nodes: Nodes;
  fetch: Fetch;
  transport: Transport;
  headers: Record<string, string>;
  deadline: number;
}

export function connection(options: ConnectionOptions): Connection {
  const { url, token, deadline = DEADLINE_DEFAULT_MS } = options;
  if (!(deadline > 0 && deadline <= DEADLINE_MAX_MS)) {
    throw refused("D1_ERROR", `deadline: ${deadline} ms is not above 0 and up to ${DEADLINE_MAX_MS}`);
  }
  const headers: Record<string, string> = token === undefined ? {} : { authorization: `Bearer ${token}` };
  try {
    new Headers(headers);
  } catch {
    throw refused("D1_ERROR", "token: it has characters that a header cannot hold");
  }
  // Called without an object before it: browsers refuse a `fetch` that is called as somebody's method.
  const send: Fetch = options.fetch ?? ((input, init) => fetch(input, init));
  const nodes = new Nodes(typeof url === "string" ? [url] : url);
  return { nodes, fetch: send, transport: new Transport(nodes, send), headers, deadline };
}
