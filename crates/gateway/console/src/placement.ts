// Shows in the list of databases where each one takes its writes, and how far its move has come.

import { address } from "./address.js";
import { type ApiError, ask, databasePath } from "./api.js";
import { el } from "./dom.js";
import { bytes } from "./format.js";
import type { Database } from "./listing.js";

/** Only its own cell knows of a database's move. So each row asks for itself, and only while it is on the screen. */
const RESTING_EVERY_MS = 1500;
const MOVING_EVERY_MS = 500;
/** A browser has six connections to a node, and a cell that is away must not take them all. */
const QUESTIONS_MAX = 3;

interface Move {
  state: "none" | "queued" | "copying" | "done" | "refused";
  cell: number;
  region: string;
  to_region: string | null;
  copied_bytes: number;
  total_bytes: number;
  reason: string | null;
}

interface Row {
  element: HTMLElement;
  database: Database;
  dueAt: number;
  move?: Move;
}

const rows = new WeakMap<HTMLElement, Row>();
const waiting: Row[] = [];
let questions = 0;

const isMoving = (move?: Move) => move?.state === "queued" || move?.state === "copying";

/** Fills `element`, and asks about the database's move if that is due. With one cell it does nothing. */
export function showPlacement(element: HTMLElement, database: Database): void {
  if (database.cell === undefined) return;
  const row = rows.get(element) ?? { element, database, dueAt: 0 };
  rows.set(element, row);
  row.database = database;
  draw(row);
  if (address().page !== "databases") return;
  // After the loop over all rows, so that the browser lays the list out once.
  queueMicrotask(() => {
    const { top, bottom } = element.getBoundingClientRect();
    if (Date.now() < row.dueAt || bottom < 0 || top > innerHeight) return;
    row.dueAt = Number.POSITIVE_INFINITY;
    waiting.push(row);
    if (questions < QUESTIONS_MAX) void askWaiting();
  });
}

async function askWaiting(): Promise<void> {
  questions += 1;
  for (let row = waiting.shift(); row; row = waiting.shift()) {
    if (!row.element.isConnected) continue;
    const asked = ask(databasePath(row.database.uuid, "/move"), { headers: { "tidemark-deadline": "2s" } });
    const reply = await asked.catch((error: ApiError) => error);
    row.move = "result" in reply ? reply.result : undefined;
    // A token without the right is not tried again: each refusal is audited.
    if (reply.status !== 403) row.dueAt = Date.now() + (isMoving(row.move) ? MOVING_EVERY_MS : RESTING_EVERY_MS);
    draw(row);
  }
  questions -= 1;
}

function draw({ element, database, move }: Row): void {
  element.replaceChildren(`${move?.region ?? database.running_in_region}, cell ${move?.cell ?? database.cell}`);
  if (!move) return;
  const { state, to_region: target, total_bytes: max, reason } = move;
  if (state === "queued") element.append(`, waits to move to ${target}`);
  if (state === "refused") element.append(`, did not move to ${target}`);
  if (state === "copying") {
    const value = Math.min(move.copied_bytes, max);
    const bar = el("progress", { max, value, "aria-hidden": "true" });
    element.append(`, moving to ${target} `, bar, ` ${bytes(value)} of ${bytes(max)}`);
  }
  if (reason) element.append(`: ${reason}`);
}
