// Hides what the token may not do. An element names the right that it needs in `data-needs`, and the style sheet hides it.

import { ask, token } from "./api.js";
import { onLook } from "./cluster.js";
import { database, databaseId, onChoice } from "./databases.js";
import { refresh } from "./query.js";

/** The token and the database that the last question was about. */
let asked = "";

/** Whether the token is known to lack the right `write` for the open database. */
export const isReadOnly = (): boolean => document.body.matches('[data-lacks~="write"]');

async function update(): Promise<void> {
  const query = new URLSearchParams({ rights_on: database() ?? "", uuid: databaseId() ?? "" });
  const question = `${query} ${token.get()}`;
  if (question === asked) return;
  asked = question;
  const answer = await ask(`/client/v4/user/tokens/verify?${query}`).catch(() => null);
  if (question !== asked) return;
  // After a failure, the next look asks again.
  if (!answer) asked = "";
  const { rights, rights_anywhere: anywhere }: Record<string, string[] | undefined> = answer?.result ?? {};
  if (!rights || !anywhere) return;
  const lacks = ["write", "schema"].filter((right) => !rights.includes(right));
  if (!anywhere.includes("administer")) lacks.push("administer");
  const wasReadOnly = isReadOnly();
  document.body.dataset.lacks = lacks.join(" ");
  if (isReadOnly() !== wasReadOnly) refresh();
}

onChoice(update);
onLook(update);
