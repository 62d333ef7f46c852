// Whether the history of this voter is kept, copied and proved. Replicas have none, and show nothing.

import { send } from "./api.js";
import { $, el } from "./dom.js";
import { counted, time } from "./format.js";

const PREFIX = "tidemark_history_";
const EVERY_MS = 10_000;
/** Ages at which the alerts of `deploy/prometheus` fire, in seconds. */
const COPY_LATE = 300;
const PROOF_LATE = 24 * 3600;

const sentence = (text: string, isBad = false) => el(isBad ? "span.bad" : "span", {}, `${text}. `);

function sentences(metrics: string, now: number): HTMLElement[] {
  const figure = (name: string) => Number(metrics.match(new RegExp(`^${PREFIX}${name} (.*)$`, "m"))?.[1]);
  const age = (text: string, name: string, late: number) => {
    const seconds = Math.max(1, now - figure(`${name}_timestamp_seconds`));
    const shown = seconds < 7200 ? time(seconds * 1000) : `${Math.round(seconds / 3600)} h`;
    return sentence(`${text} ${shown} ago`, seconds > late);
  };
  const proof = (what: string, front: string) => {
    const failed = figure(`${front}unproved_databases`);
    if (failed > 0) return sentence(`${what} failed its test restore for ${counted(failed, "database")}`, true);
    // Until the first proof, the time is that of the node's start.
    if (figure(`${front}proofs_total`) === 0) return sentence(`${what} has had no test restore since the start`);
    return age(`${what} passed its test restore`, `${front}proved`, PROOF_LATE);
  };
  if (Number.isNaN(figure("paused"))) return [];
  const all = [proof("This voter's history", "")];
  if (figure("paused") > 0) all.push(sentence("It is paused, so new writes are not kept", true));
  if (figure("copied_timestamp_seconds") === 0) return [...all, sentence("It is not copied elsewhere")];
  // Only a proof shows that the first copy is complete.
  const copied = figure("copy_proofs_total") > 0 ? "It was copied up to" : "Copying it began or last advanced";
  return [...all, age(copied, "copied", COPY_LATE), proof("The copy", "copy_")];
}

async function look(): Promise<void> {
  // The top of the page reports a node that does not answer.
  const reply = document.hidden ? null : await send(`/metrics?family=${PREFIX}*`).catch(() => null);
  // By the node's clock: the browser's may differ.
  const now = Date.parse(reply?.headers.get("date") ?? "") || Date.now();
  $("backup").replaceChildren(...sentences(reply?.text ?? "", now / 1000));
  setTimeout(look, EVERY_MS);
}

void look();
