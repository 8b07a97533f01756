// The views that list services, tasks, flows, events and problems.

import { h } from "./dom.js";
import {
  bytes,
  compare,
  count,
  destination,
  duration,
  failures,
  image,
  number,
  portOf,
  published,
  rate,
  time,
  warningText,
} from "./format.js";
import { groupBy, idsInScope, isFailing, RANK, readiness, sum, toneOf } from "./model.js";
import { route, traceHref } from "./route.js";
import { table } from "./table.js";
import {
  badge,
  empty,
  iconLink,
  link,
  matches,
  networkLinks,
  noContainers,
  noMatch,
  note,
  prose,
  remedy,
  toolbar,
} from "./widgets.js";

/** The server returns at most this many events. */
const MAX_EVENTS = 500;

/** @param {{node: string | null}} row */
const hostLink = ({ node }) => node && link(`node:${node}`);

/** @param {Model} model */
export function servicesView(model) {
  if (!model.units.size) return noContainers();
  const units = [...idsInScope(model, route().scope ?? "")].flatMap((id) => model.units.get(id) ?? []);
  units.sort((a, b) => RANK[a.tone] - RANK[b.tone] || compare(a.name, b.name));
  const incoming = groupBy(model.links, ({ target }) => target);
  /** @param {Unit} unit */
  const load = ({ id }) => sum(incoming.get(id) ?? [], (flow) => flow.bytes_per_s);
  const services = units.filter(({ kind }) => kind === "service").length;
  return [
    toolbar("Services", `${count(services, "service")}, ${count(units.length - services, "single container")}`),
    table(units, ({ id }) => id, [
      ["Name", ({ name }) => name, ({ id }) => iconLink(id)],
      ["Ready", readiness, (unit) => badge(readiness(unit), unit.tone)],
      ["Stack", ({ service }) => service?.workload?.stack ?? ""],
      ["Image", ({ service }) => image(service?.workload?.image)],
      ["Networks", ({ networks }) => networks.join(" "), ({ networks }) => networkLinks(networks)],
      ["Published ports", ({ service }) => published(service)],
      ["Hosts", ({ containers }) => new Set(containers.map(({ node }) => node)).size],
      ["Client traffic", load, (unit) => rate(load(unit))],
    ]),
  ];
}

/** @param {Model} model */
export function tasksView({ status, services = [] }) {
  if (status?.role === "worker") return empty("Only managers know the tasks", "Run `weft ui` on a manager.");
  const tasks = services.flatMap(({ workload }) => workload?.tasks ?? []);
  if (!tasks.length) return empty("No tasks", "`docker service create` and `docker stack deploy` start tasks.");
  tasks.sort((a, b) => RANK[toneOf(a.state)] - RANK[toneOf(b.state)] || compare(a.name, b.name));
  /** @param {Api.Task} task */
  const age = ({ created_ms }) => Math.max(0, Math.round((Date.now() - created_ms) / 1000));
  const states = [...groupBy(tasks, ({ state }) => state)].map(([state, group]) => `${number(group.length)} ${state}`);
  return [
    toolbar("Tasks", states.join(", ")),
    table(tasks, ({ id }) => id, [
      ["Task", ({ name }) => name, ({ name, service }) => link(`service:${service}`, name)],
      ["Host", ({ node }) => node ?? "", hostLink],
      ["State", ({ state }) => state, ({ state }) => badge(state)],
      ["Desired", ({ desired }) => desired],
      ["Image", (task) => image(task.image)],
      ["Age", age, (task) => duration(age(task))],
      ["Reason", ({ reason }) => reason ?? "", ({ reason }) => reason && h("p", {}, prose(reason))],
    ]),
  ];
}

/** @param {Api.FlowReport} [report] */
export function recording(report) {
  if (!report) return "Waiting for flows";
  return `Traffic recorded for ${duration(report.recorded_ms / 1000)} on ${count(report.nodes, "host")}`;
}

/** @param {Api.FlowReport} [report] */
export function flowWarnings(report) {
  const warnings = report?.warnings.map(warningText).join("; ");
  return warnings && note(`Some traffic is missing. ${warnings}`);
}

/** @param {Link} flow */
export const flowKey = ({ source, target, port, protocol, network }) =>
  [source, target, port, protocol, network].join();

/** Links to a trace of the flow, if the cluster contains its client. @param {Link} flow */
export function traceLink({ from, to, port, protocol }) {
  const target = destination(to.name, port, protocol);
  const attributes = { href: traceHref(from.name, target), "aria-label": `Trace ${from.name} to ${target}` };
  return port > 0 && !["outside", "address"].includes(from.kind) && h("a.action", attributes, "Trace");
}

/** @param {Link} flow */
export const failureBadge = (flow) => failures(flow) && badge(failures(flow), isFailing(flow) ? "bad" : "plain");

/** @param {Model} model */
export function flowsView({ flows, links }) {
  const rows = table(links, flowKey, [
    ["From", ({ source }) => source, ({ source }) => iconLink(source)],
    ["To", ({ target }) => target, ({ target }) => iconLink(target)],
    ["Port", portOf],
    ["Network", ({ network }) => network ?? "", ({ network }) => network && link(`network:${network}`)],
    ["Connections", (flow) => flow.connections, (flow) => (flow.protocol === "udp" ? "–" : number(flow.connections))],
    ["Failed", (flow) => flow.unanswered + flow.refused, failureBadge],
    ["Sent", (flow) => flow.sent_bytes, (flow) => bytes(flow.sent_bytes)],
    ["Returned", (flow) => flow.returned_bytes, (flow) => bytes(flow.returned_bytes)],
    ["Rate", (flow) => flow.bytes_per_s, (flow) => rate(flow.bytes_per_s)],
    ["Last", (flow) => flow.idle_s, (flow) => (flow.idle_s < 5 ? "now" : `${duration(flow.idle_s)} ago`)],
    ["", () => "", traceLink],
  ]);
  const none = empty("No traffic yet", "The hosts record flows while this page is visible.");
  return [toolbar("Flows", recording(flows)), flowWarnings(flows), links.length ? rows : none];
}

/** @param {Api.Event} event */
function eventDetails({ action, reason, changes }) {
  const fields = changes.map((change) => {
    const value =
      action === "changed" ? `${change.old ?? "none"} → ${change.new ?? "none"}` : (change.new ?? change.old);
    return h("span.change", {}, h("span.muted", {}, `${change.field} `), value, " ");
  });
  return [reason && h("p", {}, prose(reason)), h("p", {}, fields)];
}

/** @param {Model} model */
export function eventsView({ events, status }) {
  if (!events) return empty("Loading…");
  if (!events.length) return empty("No events yet", "Changes of the cluster appear here.");
  const extent =
    events.length < MAX_EVENTS
      ? count(events.length, "event")
      : `The newest ${events.length} events; \`weft events --since 24h\` shows more`;
  /** @param {Api.Event} event */
  const subject = ({ type, name, task }) =>
    name && /^(node|network|service)$/.test(type) ? link(`${type}:${name}`) : (task ?? name);
  return [
    toolbar("Events", [prose(extent), status?.role === "worker" && ". A worker knows only its part of the cluster."]),
    table(events.toReversed(), (event) => [event.time, event.id, event.action].join(), [
      ["Time", (event) => time(new Date(event.time))],
      ["Type", ({ type }) => type],
      ["Name", ({ name, task }) => task ?? name ?? "", subject],
      ["Action", ({ action }) => action, ({ action }) => badge(action === "resync" ? "gap" : action, toneOf(action))],
      ["Host", ({ node }) => node ?? "", hostLink],
      ["Network", ({ network }) => network ?? ""],
      ["Details", ({ reason, changes }) => [reason, ...changes.flatMap(Object.values)].join(" "), eventDetails],
    ]),
  ];
}

/** @param {Api.Finding} finding @param {Child} extra */
export function findingCard(finding, extra = h("span.muted", {}, finding.check)) {
  const node = finding.node ?? finding.nodes[0];
  const message = h("p", {}, node && [hostLink({ node }), ": "], prose(finding.message));
  const text = h("div", {}, message, remedy(finding.remedy));
  return h(
    "article.finding",
    { "data-key": `${finding.check} ${finding.nodes}` },
    badge(finding.severity),
    text,
    extra,
  );
}

/** @param {Model} model */
export function problemsView({ findings, status }) {
  const origin = "Each host examines itself and its tunnels, and reports to the managers.";
  if (!findings) return empty("Checking…", origin);
  const gaps = [...groupBy(status?.unexamined ?? [], ({ reason }) => reason)].map(([reason, nodes]) =>
    note(`Not examined: ${nodes.map(({ node }) => node).join(", ")} (${reason}).`),
  );
  if (!findings.length) return [gaps, empty("No problems found", origin, "check")];
  const cards = findings.filter((item) => matches(Object.values(item).join(" "))).map((item) => findingCard(item));
  return [toolbar("Problems", origin), gaps, cards.length ? h("div.card", { id: "content" }, cards) : noMatch()];
}
