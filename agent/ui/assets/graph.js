// Selects the map's boxes and edges. Rates have no influence, so the map keeps its shape. Pure.

import { compare, number, portOf } from "./format.js";
import { groupBy, idsInScope, isFailing, parseId, RANK, readiness, sum } from "./model.js";

const MAX_BOXES = 40;
/** More addresses or hosts than this share one box. */
const MAX_PEERS = 4;
/** @type {Record<string, string>} */
const PEER_DETAILS = { outside: "published ports", address: "address", node: "host" };
/** @type {Record<string, string>} */
const PEER_GROUPS = { address: "addresses", node: "hosts", service: "elsewhere" };

/**
 * Shows all units if they fit, else their networks. Boxes beyond the limit merge into one of kind `more`.
 * @param {Model} model
 * @param {string} scope Id of a network or of a flow's end; empty for the cluster.
 * @param {string} filter Part of a name.
 */
export function buildGraph(model, scope, filter) {
  const matching = [...idsInScope(model, scope)].filter((id) => parseId(id).name.toLowerCase().includes(filter));
  const own = new Set(matching);
  const isFocus = scope && parseId(scope).kind !== "network";
  const links = model.links
    .filter(({ source, target }) => own.has(source) || own.has(target))
    .filter(({ source, target }) => !isFocus || source === scope || target === scope);
  const ids = [...new Set([...own, ...links.flatMap(({ source, target }) => [source, target])])];
  const boxOf = new Map(ids.map((id) => [id, id]));
  for (const kind of ["address", "node"]) {
    const peers = ids.filter((id) => parseId(id).kind === kind && id !== scope);
    if (peers.length > MAX_PEERS) for (const id of peers) boxOf.set(id, `peers:${kind}`);
  }
  const boxes = () => [...groupBy(ids, (id) => boxOf.get(id) ?? id)].map(([id, members]) => box(model, id, members));
  if (boxes().length > MAX_BOXES) {
    for (const [id, network] of homeNetworks(model)) {
      if (!((scope || filter) && own.has(id))) boxOf.set(id, `network:${network}`);
    }
  }
  if (scope && boxes().length > MAX_BOXES) {
    for (const id of model.units.keys()) if (!own.has(id) && id !== scope) boxOf.set(id, "peers:service");
  }
  const omitted = excess(boxes(), edges(links, boxOf), scope);
  for (const [id, group] of boxOf) if (omitted.has(group)) boxOf.set(id, "more:");
  return { boxes: boxes().sort((a, b) => compare(a.id, b.id)), edges: edges(links, boxOf) };
}

/** Assigns each unit to its smallest network, which is usually that of its stack. @param {Model} model */
function homeNetworks({ units, networks }) {
  const uses = groupBy(
    [...units.values()].flatMap((unit) => unit.networks),
    String,
  );
  const ingress = networks?.find((network) => network.ingress)?.name;
  /** @param {string} name */
  const size = (name) => (name === ingress ? Infinity : (uses.get(name)?.length ?? 0));
  const attached = [...units.values()].filter((unit) => unit.networks.length);
  return attached.map((unit) => [unit.id, unit.networks.toSorted((a, b) => size(a) - size(b))[0]]);
}

/**
 * Returns the ids that do not fit. Problems and boxes with many peers stay.
 * @param {Box[]} boxes @param {Edge[]} lines @param {string} scope
 */
function excess(boxes, lines, scope) {
  const ends = groupBy(
    lines.flatMap(({ source, target }) => [source, target]),
    String,
  );
  /** @param {Box} item */
  const rank = ({ id, kind, tone }) => (id === scope || kind === "outside" ? -1 : RANK[tone]);
  /** @param {Box} item */
  const degree = ({ id }) => ends.get(id)?.length ?? 0;
  const ranked = boxes.toSorted((a, b) => rank(a) - rank(b) || degree(b) - degree(a) || compare(a.id, b.id));
  return new Set(boxes.length > MAX_BOXES ? ranked.slice(MAX_BOXES - 1).map(({ id }) => id) : []);
}

/** @param {Model} model @param {string} id @param {string[]} members @returns {Box} */
function box(model, id, members) {
  const { kind, name } = parseId(id);
  const units = members.flatMap((member) => model.units.get(member) ?? []);
  const tone = units.map((unit) => unit.tone).sort((a, b) => RANK[a] - RANK[b])[0] ?? "plain";
  const size = number(members.length);
  if (kind === "more") return { id, kind, tone, name: `${size} more`, detail: "open the table" };
  if (kind === "peers") {
    return { id, kind, tone, name: `${size} ${PEER_GROUPS[name]}`, detail: "open the flows" };
  }
  const ready = `${sum(units, (unit) => unit.ready)}/${sum(units, (unit) => unit.total)} ready`;
  if (units.length === 1 && readiness(units[0]) === "completed") return { id, kind, tone, name, detail: "completed" };
  return { id, kind, tone, name, detail: units.length ? ready : (PEER_DETAILS[kind] ?? "removed") };
}

/** @param {Link[]} links @param {Map<string, string>} boxOf @returns {Edge[]} */
function edges(links, boxOf) {
  const between = links
    .map((link) => ({ ...link, source: boxOf.get(link.source) ?? "", target: boxOf.get(link.target) ?? "" }))
    .filter(({ source, target }) => source !== target);
  const pairs = [...groupBy(between, ({ source, target }) => `${source} ${target}`)];
  pairs.sort(([a], [b]) => compare(a, b));
  return pairs.map(([, group]) => ({
    source: group[0].source,
    target: group[0].target,
    rate: sum(group, (link) => link.bytes_per_s),
    failing: group.some(isFailing),
    ports: new Set(group.map(portOf)),
    denials: group.flatMap((link) => link.denial ?? []).sort((a, b) => Number(a.audited) - Number(b.audited)),
  }));
}
