// The databases that cost this node most right now. The node measures only while the page is open.

import { address, href } from "./address.js";
import { ask } from "./api.js";
import { $, el, messageOf, refill, say } from "./dom.js";
import { bytes, counted, rate, time } from "./format.js";
import { onPage } from "./navigation.js";

interface Load {
  name: string;
  processor_us: number;
  rows_read: number;
  rows_written: number;
  requests: number;
  refusals: number;
  wait_us: number;
  bytes_sent: number;
}

interface Report {
  duration_ms: number;
  total_count: number;
  databases: Load[];
}

/** The pause after a failure, and between two looks at a tab that is hidden. */
const PAUSE_MS = 3000;

let isMeasuring = false;

onPage("load", async () => {
  if (isMeasuring) return;
  isMeasuring = true;
  say($("load-summary"), "Measuring…");
  $("load-card").hidden = true;
  while (address().page === "load") {
    if (document.hidden || !(await measure())) await new Promise((resume) => setTimeout(resume, PAUSE_MS));
  }
  isMeasuring = false;
});

/** Returns whether the node has measured. */
async function measure(): Promise<boolean> {
  try {
    const order = $<HTMLSelectElement>("load-order").value;
    const { duration_ms, total_count, databases }: Report = (await ask(`/tidemark/v1/load?order=${order}`)).result;
    refill($("load-databases"), ...databases.map((load) => row(load, duration_ms / 1000)));
    $("load-card").hidden = databases.length === 0;
    say($("load-summary"), `${counted(total_count, "database")} had load at this node in the last seconds`);
    return true;
  } catch (error) {
    $("load-card").hidden = true;
    say($("load-summary"), messageOf(error));
    return false;
  }
}

function row(load: Load, seconds: number): HTMLElement {
  const figures = [
    `${Math.round(load.processor_us / seconds / 10_000)} %`,
    rate(load.requests / seconds),
    rate(load.refusals / seconds),
    load.requests > 0 ? time(load.wait_us / load.requests / 1000) : "",
    rate(load.rows_read / seconds),
    rate(load.rows_written / seconds),
    bytes(load.bytes_sent / seconds),
  ];
  const link = el("a", { href: href({ page: "slow", database: load.name }), title: "Its slow queries" }, load.name);
  return el("tr", {}, el("td", {}, link), ...figures.map((text) => el("td.number", {}, text)));
}
