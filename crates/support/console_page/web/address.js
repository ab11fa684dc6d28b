// The part of the page's URL after `#`: a view and its parameters, such as `#keys?key=/app/config`. Browsers send it to
// no server. Parameters are bytes, because keys need not be text.

import { encode } from "./format.js";

const escapeByte = (byte) => {
  const character = String.fromCharCode(byte);
  return /[\w/.~:*-]/.test(character) ? character : `%${byte.toString(16).padStart(2, "0").toUpperCase()}`;
};

function unescapeBytes(text) {
  const parts = text.split(/(%[0-9a-f]{2})/i);
  return Uint8Array.from(parts.flatMap((part, at) => (at % 2 ? [parseInt(part.slice(1), 16)] : [...encode(part)])));
}

/** Parameters are bytes or texts. Empty ones are left out. */
export function link(view, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value?.length).map(([name, value]) => (
    `${name}=${Array.from(typeof value === "string" ? encode(value) : value, escapeByte).join("")}`
  ));
  return `#${view}${pairs.length ? "?" : ""}${pairs.join("&")}`;
}

export const currentView = () => location.hash.slice(1).split("?")[0];

/** Empty if the parameter is missing. */
export function parameter(name) {
  const pairs = location.hash.slice(location.hash.indexOf("?") + 1).split("&");
  return unescapeBytes(pairs.find((pair) => pair.startsWith(`${name}=`))?.slice(name.length + 1) ?? "");
}

export const textParameter = (name) => new TextDecoder().decode(parameter(name));

/** Makes the URL say what the page shows already. A new step can be undone with the browser's back button. */
export function record(hash, isNewStep = true) {
  if (hash === location.hash || hash.slice(1).split("?")[0] !== currentView()) return;
  history[isNewStep ? "pushState" : "replaceState"](null, "", hash);
}
