// What is known of the cluster: polled once a second, remembered for as long as the plots show.

import { ask, send, served } from "./api.js";
import { awayText } from "./cells.js";
import { allDatabases } from "./listing.js";

const EVERY_MS = 1000;
/** The plots show five minutes. */
const SAMPLES_MAX = 300;
/** A node may take this long to have the map drawn. */
const WAIT_MS = 2500;
/** The status has about 160 bytes for each database, so a node with many is asked less often. */
const STATUS_MS_PER_DATABASE = 0.5;
/** The wait for a status that was too large for the usual one. */
const LONG_WAIT_MS = 30_000;
/** Who is gone for longer than this is forgotten. */
const FORGOTTEN_MS = 300_000;

/** State that the views draw. */
export const cluster = {
  /** This node: region, role, node. @type {import("./api.js").Ran["servedBy"]} */
  here: null,
  /** The newest map that was complete, or the only one there is. */
  map: null,
  /** When each known node was last on a complete map, and what it was like: by node. */
  known: new Map(),
  /** The databases, in the order of their names and without the catalogue. @type {{ name: string, uuid: string, position?: { seq: number } }[]} */
  databases: [],
  /** Seconds since the epoch, oldest first. */
  times: [],
  /** Lag in ms by replica, one per time. */
  lags: new Map(),
  commitRates: [],
  queryRates: [],
  /** Per database that had commits: commits per second, one per time. */
  databaseRates: new Map(),
  /** What is wrong, if something is. */
  trouble: null,
};

let listeners = [];
let early = [];
let last = null;
/** When a complete map was seen last. */
let newest = 0;
let statusDueAt = 0;
let statusWait = WAIT_MS;
/** The last status gave these sequence numbers at this time, and these commits per second since the one before. */
let progress = { now: 0, seqs: new Map(), rates: new Map() };

/** A voter that has not answered for this long is worth a word. Heartbeats are far more frequent. */
const SILENT_MS = 1500;

/** Whether a node that was last seen then is on the map no more. */
export const isGone = (seen) => seen < newest;

/** Whether a voter does not answer the one that leads, or never has. */
export const isSilent = (node) =>
  node.role === "primary" && !node.leading && cluster.map?.complete === true && (node.lag_ms ?? Infinity) > SILENT_MS;

/** Address of the console of a node, if it says where it is reached. Nothing that could be a script is. */
export function consoleOf(node, section = "") {
  try {
    const address = new URL(`${node.url.replace(/\/$/, "")}/${section}`);
    return /^https?:$/.test(address.protocol) ? address.href : null;
  } catch {
    return null;
  }
}

/** Calls `listener` after every look. Who comes late is called for the last one too, once his module is complete. */
export function onLook(listener) {
  listeners.push(listener);
  if (last) queueMicrotask(listener);
}

/** Calls `listener` once the databases are known, before the rest of the first look is. */
export function onDatabases(listener) {
  early.push(listener);
}

/** Looks for ever, as long as somebody does. */
export async function watch() {
  for (;;) {
    const started = performance.now();
    if (!document.hidden) await look();
    const rest = EVERY_MS - (performance.now() - started);
    await new Promise((done) => setTimeout(done, Math.max(rest, 100)));
  }
}

async function look() {
  const headers = { "tidemark-deadline": "2s" };
  const looks = [
    performance.now() < statusDueAt ? null : ask("/tidemark/v1/status", { headers, wait: statusWait }).then(takeStatus),
    ask("/tidemark/v1/cluster", { headers, wait: WAIT_MS }),
    send("/metrics?family=tidemark_http_requests", { wait: WAIT_MS }),
  ];
  const [status, map, metrics] = await Promise.allSettled(looks);
  const now = Date.now() / 1000;
  cluster.trouble = null;
  if (status.status === "rejected") cluster.trouble = status.reason.message;
  if (status.status === "rejected") {
    progress.rates.clear();
    statusWait = status.reason.status === 0 && map.status === "fulfilled" ? LONG_WAIT_MS : WAIT_MS;
  }
  if (map.status === "fulfilled") take(map.value.result, now);
  else cluster.trouble ??= map.reason.message;
  const queries = metrics.status === "fulfilled" ? queriesIn(metrics.value.text) : null;
  sample(now, queries);
  for (const listener of listeners) listener();
}

async function takeStatus({ headers, result }) {
  cluster.here = served(headers.get("tidemark-served-by")) ?? cluster.here;
  statusDueAt = performance.now() + result.databases.length * STATUS_MS_PER_DATABASE;
  takeProgress(result.databases, Date.now() / 1000);
  cluster.databases = (await allDatabases(result)).sort((a, b) => (a.name < b.name ? -1 : 1));
  for (const listener of early.splice(0)) listener();
}

function takeProgress(databases, now) {
  const seqs = new Map(databases.map(({ uuid, position }) => [uuid, position.seq]));
  const rates = new Map();
  for (const [uuid, seq] of seqs) {
    const commits = seq - (progress.seqs.get(uuid) ?? seq);
    if (commits > 0) rates.set(uuid, commits / (now - progress.now));
  }
  progress = { now, seqs, rates };
}

function take(map, now) {
  if (map.complete) newest = now;
  for (const node of map.nodes) {
    // A node that does not lead knows less of others than was known before.
    if (map.complete || map.cells || !cluster.known.has(node.node)) cluster.known.set(node.node, { node, seen: now });
  }
  if (map.cells) cluster.trouble ??= awayText(map.cells);
  else if (!map.complete) {
    cluster.trouble = "No node is known to lead";
    for (const { node } of cluster.known.values()) node.leading = false;
  }
  for (const [id, { seen }] of cluster.known) {
    if (map.complete && (now - seen) * 1000 > FORGOTTEN_MS) cluster.known.delete(id);
  }
  // Who left the cell is no voter any more.
  if (map.complete) {
    const present = new Set(map.nodes.map((node) => node.node));
    for (const [id, { node }] of cluster.known) {
      if (node.voter && !present.has(id)) cluster.known.delete(id);
    }
  }
  cluster.map = map;
}

/** Adds a point to every line of the plots. */
function sample(now, queries) {
  const { map } = cluster;
  const complete = map?.complete ? map : null;
  const next = { now, queries, commits: complete?.commits, by: complete?.drawn_by };
  const seconds = last ? now - last.now : null;
  const per = (to, from) => (to == null || from == null || !seconds ? null : Math.max(to - from, 0) / seconds);

  extend();
  set(cluster.times, now);
  // The figures of two nodes are no progress of either.
  set(cluster.commitRates, last?.by === next.by ? per(next.commits, last?.commits) : null);
  set(cluster.queryRates, per(queries, last?.queries));
  for (const { node, seen } of cluster.known.values()) {
    if (node.role === "replica" && complete && seen === now) set(lineOf(cluster.lags, node.node), node.lag_ms);
  }
  for (const [uuid, rate] of progress.rates) set(lineOf(cluster.databaseRates, uuid), rate);
  last = next;
}

/** Makes every line one point longer, and drops the oldest point of all when there are enough. */
function extend() {
  const { times, commitRates, queryRates, lags, databaseRates } = cluster;
  for (const line of [times, commitRates, queryRates, ...lags.values(), ...databaseRates.values()]) {
    line.push(null);
    if (line.length > SAMPLES_MAX) line.shift();
  }
  for (const lines of [lags, databaseRates]) {
    for (const [key, line] of lines) {
      if (line.every((value) => value == null)) lines.delete(key);
    }
  }
}

function lineOf(lines, key) {
  if (!lines.has(key)) lines.set(key, new Array(cluster.times.length).fill(null));
  return lines.get(key);
}

function set(line, value) {
  line[line.length - 1] = value ?? null;
}

/** Queries that a node answered since it started, from the text of its metrics. */
function queriesIn(text) {
  let sum = 0;
  const counter = /^tidemark_http_requests_total\{([^}]*)\} (\S+)$/gm;
  for (const [, labels, value] of text.matchAll(counter)) {
    if (/route="(query|raw|binding)"/.test(labels)) sum += Number(value);
  }
  return sum;
}
