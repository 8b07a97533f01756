// Groups endpoints into containers, and containers into units. Pure.

import { compare } from "./format.js";

/** Seconds for which a flow stays marked after failed attempts. */
const FAILING_S = 20;
const NO_TRAFFIC = {
  connections: 0,
  unanswered: 0,
  refused: 0,
  failed_s: null,
  sent_bytes: 0,
  returned_bytes: 0,
  bytes_per_s: 0,
};
/** Order of urgency. */
export const RANK = { bad: 0, warn: 1, good: 2, plain: 3 };

/** Classifies a state, a severity or an event's action. @param {string} word @returns {Tone} */
export function toneOf(word) {
  if (/^(ready|running|protected|created|cleared)$/.test(word)) return "good";
  if (/^(down|failed|rejected|unhealthy|blocked|error)$/.test(word)) return "bad";
  return /^(pending|preparing|starting|draining|drain|pause|warning|repaired|resync)$/.test(word) ? "warn" : "plain";
}

/** @param {number} ready @param {number} total @returns {Tone} */
export function shareTone(ready, total) {
  if (!total) return "plain";
  if (ready >= total) return "good";
  return ready ? "warn" : "bad";
}

/** @template T @param {Iterable<T>} items @param {(item: T) => string} keyOf @returns {Map<string, T[]>} */
export function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

/** @template T @param {T[]} items @param {(item: T) => number} amount */
export const sum = (items, amount) => items.reduce((total, item) => total + amount(item), 0);

/** @param {string} id @returns {Api.Peer} */
export function parseId(id) {
  const [kind, ...name] = id.split(":");
  return { kind, name: name.join(":") };
}

/** @param {Api.Endpoint[]} endpoints @returns {Container} */
function container(endpoints) {
  const main = endpoints.find((endpoint) => endpoint.service) ?? endpoints[0];
  const { node, service } = main;
  const name = main.task ?? main.name;
  const states = endpoints.map(({ state, backend }) => (state === "ready" ? (backend ?? state) : state));
  const [state] = states.sort((a, b) => RANK[toneOf(a)] - RANK[toneOf(b)]);
  return { name, node, state, endpoints, unit: service ? `service:${service}` : `container:${name}` };
}

/** @param {string} id @param {Container[]} containers @param {Api.Service} [service] @returns {Unit} */
function unit(id, containers, service) {
  const attached = containers.flatMap(({ endpoints }) => endpoints.map(({ network }) => network));
  const networks = [...new Set([...(service?.networks.map(({ name }) => name) ?? []), ...attached])].sort(compare);
  const serving = containers.filter(({ state }) => state === "ready").length;
  // Tasks without a network have no endpoints.
  const ready = containers.length ? serving : (service?.workload?.running ?? 0);
  const total = service?.workload?.desired ?? containers.length;
  const warns = service?.warnings.length || service?.workload?.warnings.length;
  const tone = warns && ready >= total ? "warn" : shareTone(ready, total);
  return { id, ...parseId(id), containers, networks, ready, total, tone, service };
}

/** Adds each denial to its flow, or as a flow without traffic. @param {Api.FlowReport} [report] */
function withDenials(report) {
  /** @param {Api.Connection} connection */
  const keyOf = ({ from, to, network, protocol, port }) =>
    [from.kind, from.name, to.kind, to.name, network, protocol, port].join();
  /** @type {Map<string, Api.Flow & {denial?: Api.Denial}>} */
  const flows = new Map(report?.flows.map((flow) => [keyOf(flow), flow]));
  for (const denial of report?.denials?.toSorted((a, b) => b.idle_s - a.idle_s) ?? []) {
    const flow = flows.get(keyOf(denial)) ?? { ...NO_TRAFFIC, ...denial };
    // Since the denial, a new policy has permitted the flow.
    const isOutdated = flow.returned_bytes > 0 && denial.idle_s > flow.idle_s + FAILING_S;
    if (!isOutdated) flows.set(keyOf(denial), { ...flow, denial });
  }
  return [...flows.values()];
}

/** @param {Api.Data} data @returns {Model} */
export function buildModel(data) {
  const endpoints = (data.endpoints ?? []).filter(({ kind }) => kind.type !== "host");
  const namespaces = groupBy(endpoints, ({ id, node_id, netns }) => `${node_id} ${netns || id}`);
  const containers = [...namespaces.values()].map(container).sort((a, b) => compare(a.name, b.name));
  // A container may belong to another service on each network.
  const memberships = containers.flatMap((item) => {
    const ids = new Set(item.endpoints.map(({ service }) => (service ? `service:${service}` : item.unit)));
    return [...ids].map((id) => ({ ...item, unit: id }));
  });
  const members = groupBy(memberships, (item) => item.unit);
  const services = new Map(data.services?.map((service) => [`service:${service.name}`, service]));
  const ids = [...new Set([...services.keys(), ...members.keys()])].sort(compare);
  const units = new Map(ids.map((id) => [id, unit(id, members.get(id) ?? [], services.get(id))]));
  const owners = new Map(
    containers.flatMap((item) => [item, ...item.endpoints].map(({ name }) => [`container:${name}`, item.unit])),
  );
  /** @param {Api.Peer} peer */
  const idOf = ({ kind, name }) => {
    const id = `${kind}:${name}`;
    return units.has(id) ? id : (owners.get(id) ?? id);
  };
  const links = withDenials(data.flows).map((flow) => ({ ...flow, source: idOf(flow.from), target: idOf(flow.to) }));
  return { ...data, containers, units, links };
}

/** Whether a share of the recent attempts has failed, or all did. UDP needs no answer. @param {Link} flow */
export function isFailing({ connections, unanswered, refused, failed_s, denial }) {
  if (denial && !denial.audited) return true;
  return failed_s !== null && (failed_s < FAILING_S || unanswered + refused >= connections);
}

/** @param {Unit} unit */
export const readiness = ({ ready, total, service }) =>
  !total && service?.workload?.completed ? "completed" : `${ready}/${total}`;

/** Returns the findings that concern a node. @param {Model} model @param {string} name */
export const findingsOf = ({ findings = [] }, name) => findings.filter(({ nodes }) => nodes.includes(name));

/** Returns the ids in a network, or an id and its peers. @param {Model} model @param {string} scope */
export function idsInScope({ units, links }, scope) {
  const { kind, name } = parseId(scope);
  if (!scope) return new Set(units.keys());
  if (kind === "network") {
    return new Set([...units.values()].filter(({ networks }) => networks.includes(name)).map(({ id }) => id));
  }
  const pairs = links.map(({ source, target }) => [source, target]);
  return new Set([scope, ...pairs.filter((pair) => pair.includes(scope)).flat()]);
}

/** Returns the floating IPs that a node holds. @param {Model} model @param {string} name */
export const floatingIpsOf = ({ status }, name) =>
  (status?.floating_ips ?? []).filter(({ holder }) => holder === name).map(({ address }) => address);
