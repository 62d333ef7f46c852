// What the table and the chart of nodes show of cells and parents. A cluster of one cell names none.

import { el } from "./dom.js";
import { short } from "./format.js";

interface Cell {
  id: number;
  region: string;
  state: "open" | "draining";
  away: boolean;
}

interface MapNode {
  node: string;
  role: "primary" | "replica";
  leading: boolean;
  /** The cell of a voter, or those that a replica follows. */
  cells?: number[];
  parent?: string;
}

interface Region {
  nodes: MapNode[];
}

const cellOf = (node: MapNode) => (node.role === "primary" ? node.cells?.[0] : undefined);

const named = (ids: number[]) => `cell${ids.length > 1 ? "s" : ""} ${ids.join(", ")}`;

const heading = (...parts: (string | Node | null)[]) => el("tr.group", {}, el("th", { colspan: 5 }, ...parts));

/** Returns the rows of the table: the voters under a heading for each cell, and then the replicas. */
export function rowsByCell<Known extends { node: MapNode }>(
  cells: Cell[] | undefined,
  nodes: Known[],
  row: (known: Known) => HTMLElement,
): HTMLElement[] {
  if (!cells) return nodes.map(row);
  const rowsOf = (id?: number) => nodes.filter(({ node }) => cellOf(node) === id).map(row);
  const voters = cells.flatMap(({ id, region, state, away }) => [
    heading(
      `Cell ${id} in ${region}`,
      id === 0 ? ", the home" : null,
      state === "draining" ? ", draining" : null,
      away ? el("span.bad", {}, ", away") : null,
    ),
    ...rowsOf(id),
  ]);
  const replicas = rowsOf();
  return replicas.length > 0 ? [...voters, heading("Replicas"), ...replicas] : voters;
}

/** Says what feeds a replica, as the words that follow "replica". */
export function sourceText(node: MapNode): string {
  if (node.parent) return ` under ${short(node.parent)}`;
  return node.role === "replica" && node.cells ? ` of ${named(node.cells)}` : "";
}

/** Names the cells that are away, if there are any. */
export function awayText(cells: Cell[]): string | null {
  const away = cells.filter((cell) => cell.away).map((cell) => cell.id);
  return away.length > 0 ? `No leader answers in ${named(away)}` : null;
}

/** Puts the cells of a region's voters before its text on the chart. */
export function withCells(nodes: MapNode[], text: string): string {
  const ids = [...new Set(nodes.flatMap((node) => cellOf(node) ?? []))].sort((a, b) => a - b);
  return ids.length > 0 ? `${named(ids)}: ${text}` : text;
}

/** Finds another region that sends commits to this one: that of a parent, or of the leader of a node's cell. */
export function sourceOf<R extends Region>(region: R, regions: R[]): R | undefined {
  const feeds = (source: MapNode, node: MapNode) => {
    if (node.parent) return source.node === node.parent;
    return source.leading && (node.cells?.some((id) => id === cellOf(source)) ?? true);
  };
  const feedsRegion = (source: MapNode) => region.nodes.some((node) => feeds(source, node));
  return regions.find((other) => other !== region && other.nodes.some(feedsRegion));
}
