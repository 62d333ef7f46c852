/** Where the statements of a database or a session go, and how they become a request. */

import type { Bookmark } from "./bookmark.js";
import type { ChangeEvent } from "./change.js";
import { type ChangesOptions, changes } from "./changes.js";
import type { Connection } from "./connection.js";
import { TidemarkError } from "./error.js";
import type { LiveSocket } from "./live.js";
import { type Element, isElement } from "./result.js";
import type { Call, Reply } from "./transport.js";
import { decode, type Form } from "./values.js";
import type { Query, Watch } from "./watch.js";

/** What all requests to a database have in common. */
export interface Settings extends Connection {
  /** Returns the database's one socket. */
  live: () => LiveSocket;
  database: string;
  form: Form;
}

/** What D1's binding calls the two ways to run SQL. `execute` says which text of several failed. */
type Route = "query" | "execute";

export class Target {
  readonly #settings: Settings;
  readonly #session: Bookmark | undefined;

  constructor(settings: Settings, session?: Bookmark) {
    this.#settings = settings;
    this.#session = session;
  }

  get form(): Form {
    return this.#settings.form;
  }

  within(session: Bookmark): Target {
    return new Target(this.#settings, session);
  }

  /**
   * Runs the statements of `body` as one transaction. `read` is given a result for each; none at all if an earlier try
   * took effect and its rows were not kept, as when they were too many.
   */
  send<T>(
    route: Route,
    body: string,
    read: (elements: Element[], request: string) => T,
    prefix: (text: number | undefined) => string = () => "D1_ERROR",
  ): Promise<T> {
    const { transport, database, headers, deadline, form } = this.#settings;
    const path = `/d1/${encodeURIComponent(database)}/${route}?resultsFormat=ROWS_AND_COLUMNS`;
    const call: Call = { method: "POST", path, body, headers, deadline, session: this.#session, prefix };
    return transport.call(call, (reply) => read(elements(reply, form), reply.request));
  }

  watch(query: Query): Watch {
    const socket = this.#settings.live();
    const session = this.#session;
    // A socket takes only bookmarks. A query turns `first-primary` into one.
    const needsBookmark = session?.newest === null && session.constraint !== "first-unconstrained";
    return socket.watch(query, session, needsBookmark ? this.send("query", '{"sql":"SELECT 1"}', () => {}) : undefined);
  }

  changes(options: ChangesOptions): AsyncGenerator<ChangeEvent, void> {
    return changes(this.#settings, options);
  }
}

function elements({ text, attempts, request }: Reply, form: Form): Element[] {
  let answer: unknown;
  try {
    answer = decode(text, form);
  } catch {
    answer = undefined;
  }
  if (!Array.isArray(answer) || !answer.every(isElement)) {
    const reason = `request ${request} was answered, but not by a node: ${text.slice(0, 200)}`;
    throw new TidemarkError("D1_ERROR", reason, { outcome: "unknown", request });
  }
  for (const { meta } of answer) meta.total_attempts = attempts;
  return answer;
}

/** The answer of an earlier try was not kept: all that is known is that it took effect. */
export function forgotten(request: string): TidemarkError {
  const reason = `request ${request} took effect, but the answer of its first try was not kept`;
  return new TidemarkError("D1_ERROR", reason, { outcome: "committed", request });
}
