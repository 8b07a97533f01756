// Places boxes in columns, clients left of their servers, and routes edges between them. Pure.

import { groupBy, sum } from "./model.js";

export const BOX = { width: 172, height: 52 };
const GAP = 104;
const MARGIN = 24;
const SWEEPS = 6;
const ARROW = 8;

/** Orders ids so that only edges that close a cycle point backwards. @param {Edge[]} edges */
function clientsFirst(edges) {
  const outgoing = groupBy(edges, (edge) => edge.source);
  const seen = new Set();
  /** @type {string[]} */
  const order = [];
  /** @param {string} id */
  const visit = (id) => {
    if (seen.has(id)) return;
    seen.add(id);
    for (const { target } of outgoing.get(id)?.toReversed() ?? []) visit(target);
    order.unshift(id);
  };
  for (const id of ["outside:outside", ...outgoing.keys()]) if (outgoing.has(id)) visit(id);
  return order;
}

/** @param {Edge[]} edges @param {string} id */
function peersOf(edges, id) {
  const own = edges.filter(({ source, target }) => source === id || target === id);
  return own.map(({ source, target }) => (source === id ? target : source));
}

/** Assigns columns; no edge stays within one. @param {Edge[]} edges */
function columnsOf(edges) {
  const order = clientsFirst(edges);
  // Short columns fit a screen, but a large map is clearer with long ones.
  const maxRows = order.length > 24 ? 18 : 8;
  /** @type {string[][]} */
  const columns = [];
  /** @param {string} id */
  const indexOf = (id) => columns.findIndex((column) => column.includes(id));
  /** @param {string} id @param {number} least */
  const place = (id, least) => {
    let index = Math.max(least, ...peersOf(edges, id).map((peer) => indexOf(peer) + 1));
    while (columns[index]?.length >= maxRows) index++;
    columns[index] = [...(columns[index] ?? []), id];
  };
  const external = order.filter((id) => /^(peers:)?address/.test(id) && !edges.some(({ source }) => source === id));
  for (const id of order) if (!external.includes(id)) place(id, 0);
  const last = columns.length - 1;
  for (const id of external) place(id, last);
  // Clients that serve nobody move next to their first server.
  for (const id of columns[0] ?? []) {
    const index = Math.min(...peersOf(edges, id).map(indexOf)) - 1;
    if (!index || id === "outside:outside" || columns[index].length >= maxRows) continue;
    columns[0] = columns[0].filter((other) => other !== id);
    columns[index].push(id);
  }
  return columns;
}

/** Returns the left middle of each box, and a path for each edge. @param {Box[]} boxes @param {Edge[]} edges */
export function layOut(boxes, edges) {
  const columns = columnsOf(edges);
  const rows = Math.max(0, ...columns.map((column) => column.length));
  const pitch = BOX.height + (rows > 5 ? 20 : 38);
  /** @type {Map<string, Point>} */
  const places = new Map();
  /** @param {string} id */
  const at = (id) => /** @type {Point} */ (places.get(id));
  /** @param {string} id */
  const pull = (id) => {
    const placed = peersOf(edges, id).flatMap((peer) => places.get(peer) ?? []);
    return placed.length ? sum(placed, ({ y }) => y) / placed.length : MARGIN + (rows * pitch) / 2;
  };
  // Sorting by the mean height of the peers reduces crossings.
  for (let step = 0; step < SWEEPS * columns.length; step++) {
    const index = step % columns.length;
    const column = columns[index].sort((a, b) => pull(a) - pull(b));
    const spare = rows - column.length;
    const nearPeers = Math.round(2 * ((sum(column, pull) / column.length - MARGIN) / pitch) - column.length) / 2;
    // The first column stays visible without scrolling.
    const firstRow = index ? Math.max(0, Math.min(spare, nearPeers)) : Math.min(spare / 2, 3.5);
    const top = MARGIN + (firstRow + 0.5) * pitch;
    for (const [row, id] of column.entries())
      places.set(id, { x: MARGIN + index * (BOX.width + GAP), y: top + row * pitch });
  }
  const grid = columns.map((column) => column.map(at));
  const paths = edges.map(({ source, target }) => path(at(source), at(target), grid, pitch));
  const quiet = boxes.filter(({ id }) => !places.has(id));
  const quietTop = MARGIN + rows * pitch + 16;
  const perRow = Math.max(columns.length, 5);
  for (const [index, { id }] of quiet.entries()) {
    const y = quietTop + 40 + Math.floor(index / perRow) * (BOX.height + 16);
    places.set(id, { x: MARGIN + (index % perRow) * (BOX.width + 16), y });
  }
  const width = Math.max(...[...places.values()].map(({ x }) => x)) + BOX.width + MARGIN;
  const height = Math.max(...[...places.values()].map(({ y }) => y)) + pitch / 2 + MARGIN;
  return { at, paths, width, height, quietCaption: quiet.length ? { x: MARGIN, y: quietTop } : undefined };
}

/**
 * Routes an edge through the gaps of the columns between its ends.
 * @param {Point} from @param {Point} to @param {Point[][]} grid @param {number} pitch
 */
function path(from, to, grid, pitch) {
  const forward = from.x < to.x;
  // The offset separates the two directions of a pair.
  const [entry, exit, offset] = forward ? [0, BOX.width, 0] : [BOX.width, 0, 14];
  const crossed = grid.filter((column) => column.some(({ x }) => (x - from.x) * (x - to.x) < 0));
  let pen = { x: from.x + exit, y: from.y + offset };
  let d = `M${pen.x} ${pen.y}`;
  /** @param {number} x @param {number} y */
  const curve = (x, y) => `C${(pen.x + x) / 2} ${pen.y} ${(pen.x + x) / 2} ${y} ${x} ${y}`;
  let label;
  for (const column of forward ? crossed : crossed.toReversed()) {
    const lanes = column.flatMap(({ y }) => [y - pitch / 2, y + pitch / 2]);
    if (column.every(({ y }) => Math.abs(y - to.y) > pitch / 2)) lanes.push(to.y);
    const ideal = (pen.y + 9 * to.y) / 10;
    const [y] = lanes.sort((a, b) => Math.abs(a - ideal) - Math.abs(b - ideal));
    d += `${curve(column[0].x + entry, y)}H${column[0].x + exit}`;
    pen = { x: column[0].x + exit, y };
    label = { x: column[0].x + BOX.width / 2, y };
  }
  const end = { x: to.x + entry + (forward ? -ARROW : ARROW), y: to.y + offset };
  return {
    d: d + curve(end.x, end.y),
    arrow: `M${end.x} ${end.y - 5}v10L${to.x + entry} ${end.y}z`,
    label: label ?? { x: (pen.x + end.x) / 2, y: (pen.y + end.y) / 2 },
  };
}
