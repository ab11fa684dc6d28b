// The view of leases: the time that each has left, its keys, and who has last renewed it.

import { link, textParameter } from "./address.js";
import { failureNote } from "./differences.js";
import { byId, code, element, focusable, muted, replaceKeepingFocus } from "./elements.js";
import { encode, nameText, period, toBytes } from "./format.js";
import { texts } from "./texts.js";

const COLUMNS = [["leaseId"], ["keys"], ["timeLeft", "number"], ["lastRenewal"]];

/** Links to the page that begins with the lease of this hexadecimal ID. */
export const leaseLink = (id) => link("leases", { after: String(BigInt.asIntN(64, BigInt(`0x${id}`)) - 1n) });

/** The user, the name in the certificate if it differs, and the address. */
export function renewerText({ user, certificate, address }) {
  const parts = [user, certificate && certificate !== user && `(${texts.certificate(certificate)})`, address || texts.local];
  return nameText(encode(parts.filter(Boolean).join(" ")));
}

/** Short times are exact, so that the time left can be compared with the TTL. */
export const leaseTime = (secs) => (secs < 7200 ? texts.seconds(Math.max(secs, 0)) : period(secs));

function row({ id, ttl_secs: ttl, remaining_secs: left, keys, key_count: count, renewal }) {
  const keyLink = (key) => focusable(key, element("a", { href: link("keys", { key: toBytes(key) }) }, code(nameText(toBytes(key)))));
  const names = keys.map((key) => element("div", {}, keyLink(key)));
  if (count > keys.length) names.push(muted(keys.length ? texts.andMore(count - keys.length) : texts.keyCount(count)));
  const renewer = renewal?.renewer ? renewerText(renewal.renewer) : muted(texts.unknownRenewer);
  return element(
    "tr", {}, element("td", { className: "id" }, code(id)),
    element("td", { className: "name" }, ...(count ? names : [muted("–")])),
    element("td", { className: "number" }, left === null ? "–" : leaseTime(left), element("small", {}, texts.ofTtl(leaseTime(ttl)))),
    element("td", { className: "name" }, ...(renewal ? [renewer, element("small", {}, texts.ago(leaseTime(renewal.secs_ago)))] : [muted("–")])),
  );
}

function page({ leases, count, next, silent_members: silent }) {
  const headings = COLUMNS.map(([text, className = ""]) => element("th", { className, scope: "col" }, texts[text]));
  const table = element("table", {}, element("thead", {}, element("tr", {}, ...headings)), element("tbody", {}, ...leases.map(row)));
  const links = [
    textParameter("after") && focusable("first", element("a", { href: link("leases") }, texts.firstPage)),
    next && focusable("next", element("a", { href: link("leases", { after: next }) }, texts.nextPage)),
  ];
  return [
    element("p", { className: "muted" }, texts.leaseCount(count), ...links.filter(Boolean).flatMap((found) => [" · ", found])),
    leases.length ? element("div", { className: "scroll" }, table) : "",
    leases.length && silent.length ? element("p", { className: "muted" }, texts.silentMembers(silent.sort())) : "",
  ];
}

let turns = 0;

/** Shows a note instead of the leases, and drops any response that is still on its way. */
export function hideLeases(note = "") {
  turns += 1;
  byId("leases").replaceChildren(element("p", { className: "muted" }, note));
}

/** Shows the page of leases that the URL names. `request` fetches JSON from a path of the console as the user. */
export async function showLeases(request) {
  const turn = (turns += 1);
  const parts = await request("leases", { after: textParameter("after") }).then(page, (failure) => [failureNote(failure)]);
  if (turn === turns) replaceKeepingFocus(byId("leases"), ...parts);
}
