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

export const currentView = (hash = location.hash) => hash.slice(1).split("?")[0];

/** Empty if the parameter is missing. */
export function parameter(name, hash = location.hash) {
  const pairs = hash.slice(hash.indexOf("?") + 1).split("&");
  return unescapeBytes(pairs.find((pair) => pair.startsWith(`${name}=`))?.slice(name.length + 1) ?? "");
}

export const textParameter = (name) => new TextDecoder().decode(parameter(name));

let page = null;

/** Calls `show()` for each new address, unless `mayLeave(hash)` says that the user stays at the old one. */
export function followAddresses(mayLeave, show) {
  page = { mayLeave, show };
  window.addEventListener("hashchange", async ({ oldURL }) => {
    if (await mayLeave(location.hash)) show();
    else history.pushState(null, "", oldURL);
  });
}

/** Shows another address. The back button undoes a new step. Returns false if the user stays instead. */
export async function go(hash, isNewStep = true) {
  if (!await page.mayLeave(hash)) return false;
  history[isNewStep && hash !== location.hash ? "pushState" : "replaceState"](null, "", hash);
  await page.show();
  return true;
}
