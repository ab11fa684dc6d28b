// The view of leases: the time that each has left, its keys, and who has last renewed it.

import { go, link, parameter, textParameter } from "./address.js";
import { byId, code, element, focusable, muted, searchField, table } from "./elements.js";
import { encode, nameText, period, toBase64, toBytes } from "./format.js";
import { Loader } from "./loader.js";
import { texts } from "./texts.js";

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
  const empty = () => element("td", { className: "wide muted" }, "–");
  return element(
    "tr", {}, element("td", { className: "id" }, code(id)), count ? element("td", { className: "name" }, ...names) : empty(),
    element("td", { className: "number" }, left === null ? "–" : leaseTime(left), element("small", {}, texts.ofTtl(leaseTime(ttl)))),
    renewal ? element("td", { className: "name" }, renewer, element("small", {}, texts.renewedAgo(leaseTime(renewal.secs_ago)))) : empty(),
  );
}

function render({ leases, count, next, silent_members: silent, search, after }) {
  const links = [
    after && focusable("first", element("a", { href: link("leases", { search }) }, texts.firstPage)),
    next && focusable("next", element("a", { href: link("leases", { search, after: next }) }, texts.nextPage)),
  ];
  const summary = search || count === null ? texts.leasesFound(leases.length, Boolean(next || after)) : texts.leaseCount(count);
  const columns = [[texts.leaseId], [texts.keys], [texts.timeLeft, "number"], [texts.lastRenewal]];
  return [
    element("p", { className: "muted" }, summary, ...links.filter(Boolean).flatMap((found) => [" · ", found])),
    leases.length && table(columns, leases.map(row)),
    count === null && element("p", { className: "muted" }, texts.limitedLeases),
    leases.length && silent.length && element("p", { className: "muted" }, texts.silentMembers([...silent].sort())),
  ];
}

export class LeasesView {
  constructor(request) {
    this.loader = new Loader(request, render);
    this.search = searchField(() => go(link("leases", { search: this.search.value }), !textParameter("search")));
    byId("leases").append(this.search, this.loader.root);
  }

  followAddress() {
    const [search, after] = [textParameter("search"), textParameter("after")];
    if (search !== this.searched) this.search.value = this.searched = search;
    this.search.hidden = false;
    const query = { search: toBase64(parameter("search")), after };
    this.loader.open(location.hash, async (request) => ({ ...await request("leases", query), search, after }));
  }

  clear(note) {
    Object.assign(this.search, { value: (this.searched = ""), hidden: true });
    this.loader.clear(note);
  }

  refresh() {
    this.loader.refresh();
  }

  showTexts() {
    this.search.placeholder = this.search.ariaLabel = texts.searchLeases;
    this.loader.show();
  }
}
