// Client of the page's server: holds the token and polls the routes.

import { replace, route } from "./route.js";

/** @typedef {keyof Api.Data} Source */
/** @typedef {{status: number, message: string}} Failure Status 0 means no response. */

const TIMEOUT_MS = 15_000;
/** @type {Source[]} */
const OBJECTS = ["nodes", "networks", "services", "endpoints"];
const INTERVAL_MS = {
  status: 1000,
  flows: 2000,
  events: 2000,
  findings: 2000,
  nodes: 10_000,
  networks: 10_000,
  services: 10_000,
  endpoints: 10_000,
};

/** @type {Api.Data} */
export const data = {};
/** Routes whose last request failed. @type {Map<Source, Failure>} */
export const failures = new Map();
/** Time of the last status. */
export let lastContact = 0;
/** @type {Map<Source, {time: number, revision?: number, pending: boolean}>} */
const requests = new Map();

/** Moves a token from the URL to the tab's storage. */
export function adoptToken() {
  const { token } = route();
  if (!token) return;
  sessionStorage.setItem("token", encodeURIComponent(token));
  replace({ token: "" });
  failures.clear();
  requests.clear();
}

export const isRefused = () => !sessionStorage.getItem("token") || failures.get("status")?.status === 401;

/** @param {string} name @param {object} [body] @returns {Promise<{value?: any, failure?: Failure}>} */
export async function request(name, body) {
  try {
    const response = await fetch(`/api/${name}`, {
      method: body ? "POST" : "GET",
      headers: { Authorization: `Bearer ${sessionStorage.getItem("token")}`, "Content-Type": "application/json" },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(TIMEOUT_MS),
    });
    if (response.ok) return { value: await response.json() };
    const { message } = await response.json().catch(() => ({ message: response.statusText }));
    return { failure: { status: response.status, message } };
  } catch {
    return { failure: { status: 0, message: "weft ui does not respond" } };
  }
}

/** @returns {Source[]} */
function wanted() {
  if (document.hidden || isRefused()) return [];
  if (!data.status || failures.has("status")) return ["status"];
  if (!data.status.cluster || data.status.locked) return ["status", "findings"];
  /** @type {Source[]} */
  const always = ["status", ...OBJECTS, "flows", "findings"];
  return route().view === "events" ? [...always, "events"] : always;
}

/** Starts the requests that are due, at most one per route. @param {() => void} onResponse */
export function poll(onResponse) {
  for (const name of wanted()) {
    const last = requests.get(name);
    const revision = OBJECTS.includes(name) ? data.status?.revision : undefined;
    const next = { time: performance.now(), revision, pending: true };
    const interval = INTERVAL_MS[failures.has(name) ? "status" : name];
    if (last && (last.pending || (last.revision === revision && next.time - last.time < interval))) continue;
    requests.set(name, next);
    request(name).then(({ value, failure }) => {
      if (requests.get(name) !== next) return;
      next.pending = false;
      if (failure) failures.set(name, failure);
      else {
        failures.delete(name);
        data[name] = value;
        if (name === "status") lastContact = Date.now();
      }
      onResponse();
    });
  }
}

/** Lists the routes that the page needs and cannot read. */
export const currentFailures = () => [...failures].filter(([name]) => wanted().includes(name));

export const hasObjects = () => OBJECTS.every((name) => data[name]);
