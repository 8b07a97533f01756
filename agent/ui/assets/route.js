// The state in the URL's fragment.

/** @typedef {"view" | "scope" | "select" | "filter" | "sort" | "rows" | "trace" | "from" | "to" | "token"} Parameter */
/** @typedef {Partial<Record<Parameter, string>>} Route */

/** @returns {Route} */
export const route = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** Returns the current fragment with changes; an empty value removes a parameter. @param {Route} changes */
export function href(changes) {
  return `#${new URLSearchParams(Object.entries({ ...route(), ...changes }).filter(([, value]) => value))}`;
}

/** Changes the URL without a new entry in the history. @param {Route} changes */
export const replace = (changes) => history.replaceState(null, "", href(changes));

/** @param {string} view @param {Route} changes */
export const viewHref = (view, changes = {}) => href({ view, scope: "", filter: "", sort: "", rows: "", ...changes });

/** @param {string} id Empty to close the panel. */
export const selectHref = (id) => href({ select: id, trace: "", from: "", to: "" });

export const traceHref = (from = "", to = "") => href({ trace: "1", from, to });
