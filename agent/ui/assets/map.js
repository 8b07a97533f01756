// The map of services and their traffic.

import { h, svg } from "./dom.js";
import { denialText, rate, shorten, verdictOf } from "./format.js";
import { buildGraph } from "./graph.js";
import { BOX, layOut } from "./layout.js";
import { findingCard, flowWarnings, recording } from "./lists.js";
import { parseId } from "./model.js";
import { href, route, selectHref, viewHref } from "./route.js";
import { empty, icon, noContainers, noMatch, toolbar } from "./widgets.js";

/** With more edges than this, rates appear only as widths and in tooltips. */
const MAX_LABELS = 20;
/** A map that needs a smaller scale scrolls. */
const MIN_SCALE = 0.7;

/** @param {Model} model */
export function mapView(model) {
  const { scope = "", filter = "" } = route();
  const findings = model.findings ?? [];
  const all = findings.length > 1 && h("a.action", { href: viewHref("problems") }, `All ${findings.length} problems`);
  const urgent = findings[0] && h("div.card", { id: "urgent" }, findingCard(findings[0], all));
  if (!model.units.size) return [urgent, noContainers()];
  const { boxes, edges } = buildGraph(model, scope, filter.trim().toLowerCase());
  const grouped = boxes.some(({ kind }) => kind === "network") && " Open a network to see its services.";
  const more = boxes.find(({ kind }) => kind === "more");
  const rest = more && h("a.action", { href: boxHref(more) }, ` ${more.name} are in the table.`);
  const bar = toolbar("Map", [recording(model.flows), ".", grouped, rest]);
  if (!boxes.length) return [bar, filter ? noMatch() : empty("No containers on this network")];
  return [bar, flowWarnings(model.flows), h("div.card.canvas", { id: "content" }, drawing(boxes, edges)), urgent];
}

/** @param {Box[]} boxes @param {Edge[]} edges */
function drawing(boxes, edges) {
  const { at, paths, width, height, quietCaption } = layOut(boxes, edges);
  const { select } = route();
  const pointed = document.querySelector(".box:focus-visible") ?? document.querySelector(".box:hover");
  const active = boxes.find(({ id }) => id === (pointed?.getAttribute("data-key") ?? select))?.id;
  const relevant = new Set(edges.filter(({ source, target }) => !active || source === active || target === active));
  const lines = edges.map((edge, index) => edgeShape(edge, paths[index], relevant.has(edge)));
  /** @type {Point[]} */
  const taken = [];
  const labels = edges.map((edge, index) => {
    const { label } = paths[index];
    const collides = taken.some(({ x, y }) => Math.abs(x - label.x) < 62 && Math.abs(y - label.y) < 16);
    if (collides || relevant.size > MAX_LABELS || !relevant.has(edge)) return false;
    taken.push(label);
    const plate = svg("rect", { x: label.x - 31, y: label.y - 9, width: 62, height: 18, rx: 9 });
    return svg("g.rate", {}, plate, svg("text", label, edgeLabel(edge)));
  });
  const inTabOrder = boxes.toSorted((a, b) => at(a.id).x - at(b.id).x || at(a.id).y - at(b.id).y);
  const picture = svg(
    "svg.map",
    { viewBox: `0 0 ${width} ${height}`, role: "group", "aria-label": "Services and traffic" },
    svg("g", {}, lines),
    svg("g", {}, labels),
    quietCaption && svg("text.detail", quietCaption, "No traffic with others"),
    inTabOrder.map((box) => boxShape(box, at(box.id), box.id === select)),
  );
  picture.style.cssText = `min-width: ${width * MIN_SCALE}px; min-height: ${height * MIN_SCALE}px`;
  picture.style.maxWidth = `${width * 1.1}px`;
  return picture;
}

/** @param {Edge} edge */
function edgeLabel({ denials, failing, rate: perSecond }) {
  if (denials.length) return verdictOf(denials[0]);
  return failing ? "failing" : rate(perSecond);
}

/** @param {Edge} edge @param {{d: string, arrow: string}} path @param {boolean} relevant */
function edgeShape(edge, { d, arrow }, relevant) {
  const classes = [!edge.rate && "idle", edge.failing && "failing", !relevant && "faded"].filter(Boolean);
  const [from, to] = [edge.source, edge.target].map((id) => parseId(id).name || "others");
  const details = [...edge.ports, rate(edge.rate), ...new Set(edge.denials.map(denialText))];
  const width = Math.min(6, Math.max(1.2, Math.log10(edge.rate + 1) - 3));
  return svg(
    "g.edge",
    { class: classes.join(" "), "data-key": `${edge.source} ${edge.target}` },
    svg("title", {}, `${from} → ${to}: ${details.join(", ")}`),
    svg("path.line", { d, "stroke-width": width.toFixed(1) }),
    svg("path", { d: arrow }),
  );
}

/** @param {Box} box */
function boxHref({ id, kind }) {
  if (kind === "network") return viewHref("map", { scope: id });
  if (id === "peers:service") return viewHref("flows");
  if (kind === "peers") return viewHref("flows", { filter: `${parseId(id).name}:` });
  return kind === "more" ? href({ view: "services" }) : selectHref(id);
}

/** @param {Box} box @param {Point} place @param {boolean} selected */
function boxShape(box, { x, y }, selected) {
  const transform = `translate(${x} ${y - BOX.height / 2})`;
  return svg(
    "a.box",
    { href: boxHref(box), class: box.tone, "data-key": box.id, "aria-current": selected, transform },
    svg("title", {}, `${box.name}: ${box.detail}`),
    box.kind === "network" && svg("rect.frame", { ...BOX, x: 3, y: 4, rx: 10 }),
    svg("rect.frame", { ...BOX, rx: 10 }),
    svg("rect.plate", { x: 10, y: 12, width: 28, height: 28, rx: 8 }),
    icon(box.kind, { x: 16, y: 18 }),
    svg("text.name", { x: 46, y: 23 }, shorten(box.name, 15)),
    svg("text.detail", { x: 46, y: 39 }, box.detail),
  );
}
