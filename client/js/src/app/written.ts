/**
 * Knows whether a session's bookmark covers the user's writes.
 *
 * A session ends when the claims change, because the new ones may lead to another database. They may also lead to one that was
 * written before. Then the leader answers the next read, which gives the new session a bookmark behind those writes.
 */

import type { Bookmark } from "../bookmark.js";

export class Written {
  /** Has each user who has written, with the session that covers all those writes if there is one. */
  readonly #users = new Map<string, { session: Bookmark | undefined }>();

  /** Notes a write, and the session that got its bookmark if any did. */
  add(user: string, session: Bookmark | undefined): void {
    const known = this.#users.get(user);
    if (!known) this.#users.set(user, { session });
    // A read at the leader that is under way has the old object, and may miss this write.
    else if (!session || known.session !== session) this.#users.set(user, { session: undefined });
  }

  /** Runs a read of this session, and tells it whether the leader must answer. */
  async read<T>(user: string, session: Bookmark, run: (needsLeader: boolean) => Promise<T>): Promise<T> {
    const known = this.#users.get(user);
    const result = await run(known !== undefined && known.session !== session);
    if (known) known.session = session;
    return result;
  }
}
