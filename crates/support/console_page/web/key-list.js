// The list of directories and keys with a prefix, or of the keys below it whose names or values contain a text.

import { button, element, focusable, moveInList, muted, replaceKeepingFocus } from "./elements.js";
import { encode, nameText, toBase64, toBytes } from "./format.js";
import { texts } from "./texts.js";

/** Entries that are requested at first, and with each click on "More". */
const PAGE_ENTRIES = 200;

export class KeyList {
  /** `on` has the functions `open(name, isDirectory)`, `up()`, `more()` and `switchSearch()`. */
  constructor(request, on) {
    Object.assign(this, { request, on, prefix: new Uint8Array(), search: "", entries: [], next: null, count: null, loads: 0 });
    this.summary = element("p", { className: "muted count" });
    this.list = element("ul", { className: "entries" });
    this.list.addEventListener("keydown", (event) => this.move(event));
    // The list is one stop for the tab key, and the arrow keys move within it.
    this.list.addEventListener("focusin", (event) => this.makeTabStop(event.target));
    this.more = button("", on.more);
    this.more.hidden = true;
    this.otherSearch = button("", on.switchSearch, "offer");
    this.otherSearch.hidden = true;
    this.root = element("div", {}, this.summary, this.list, this.more, this.otherSearch);
  }

  /** Shows other keys. Returns their revision, or nothing if a later call has taken over. */
  open(prefix, search, isInValues) {
    this.wanted = { prefix, search, isInValues };
    return this.load([], "", PAGE_ENTRIES);
  }

  reload() {
    return this.load([], "", Math.max(PAGE_ENTRIES, this.entries.length));
  }

  async extend() {
    const known = this.entries.length;
    if (await this.load(this.entries, this.next, known + PAGE_ENTRIES)) this.buttons()[known]?.focus();
  }

  async load(known, after, least) {
    const turn = (this.loads += 1);
    const { prefix, search, isInValues } = this.wanted;
    const query = { prefix: toBase64(prefix), search: toBase64(encode(search)), in: isInValues ? "values" : "names" };
    let searched = 0;
    let entries = known;
    let page = { next: after };
    this.isLoading = true;
    try {
      // A search may find nothing on a page, and more on the next.
      while (page.next !== null && entries.length < least) {
        page = await this.request("keys", { ...query, after: page.next });
        if (turn !== this.loads) return null;
        entries = [...entries, ...page.entries];
        searched += page.searched;
        if (isInValues) this.summary.textContent = texts.searchingValues(searched);
      }
    } finally {
      if (turn === this.loads) this.isLoading = false;
    }
    Object.assign(this, { prefix, search, isInValues, entries, next: page.next, count: page.count });
    this.show();
    return page.revision;
  }

  /** Whether a change may add or remove an entry, or alter the count. A search is too slow to repeat for the count. */
  isAffectedBy({ key, is_deletion: isDeletion }) {
    const isListed = this.entries.some(({ name, is_directory: isDirectory }) => name === key && !isDirectory);
    if (isListed) return isDeletion;
    return !this.search || nameText(toBytes(key)).toLowerCase().includes(this.search.toLowerCase());
  }

  /** Marks the key whose value is shown. */
  mark(key) {
    this.marked = key && toBase64(key);
    for (const entry of this.buttons()) {
      if (entry.dataset.focus === `key ${this.marked}`) entry.setAttribute("aria-current", "true");
      else entry.removeAttribute("aria-current");
    }
  }

  show() {
    if (this.count === null) return;
    const items = this.entries.map(({ name: base64, is_directory: isDirectory }) => {
      const name = toBytes(base64);
      const rest = nameText(name.slice(this.prefix.length));
      const entry = button(rest, () => this.on.open(name, isDirectory), isDirectory ? "directory" : "");
      // A key may have the name of its directory.
      if (!rest) entry.append(nameText(name), " ", muted(texts.keyItself));
      else if (!rest.trim()) entry.replaceChildren(`“${rest}”`);
      entry.tabIndex = -1;
      return element("li", {}, focusable(`${isDirectory ? "directory" : "key"} ${base64}`, entry));
    });
    const place = this.isInValues ? "values" : "names";
    const position = this.buttons().indexOf(document.activeElement);
    const none = element("li", { className: "muted" }, this.search ? texts.noMatches[place] : texts.noKeys);
    replaceKeepingFocus(this.list, ...(items.length ? items : [none]));
    // The entry that had the focus is deleted.
    if (position >= 0 && !this.list.contains(document.activeElement)) this.buttons()[Math.min(position, items.length - 1)]?.focus();
    this.mark(this.marked && toBytes(this.marked));
    this.makeTabStop(this.list.querySelector(":focus") ?? this.list.querySelector("[aria-current]") ?? this.buttons()[0]);
    this.summary.textContent = this.search
      ? `${texts.matches(items.length, Boolean(this.next), this.count)} · ${texts.searched[place]}` : texts.keyCount(this.count);
    this.more.textContent = texts.more;
    this.more.hidden = !this.next;
    this.otherSearch.textContent = this.isInValues ? texts.searchNames : texts.searchValues;
    this.otherSearch.hidden = !this.search;
  }

  buttons() {
    return [...this.list.querySelectorAll("button")];
  }

  makeTabStop(target) {
    for (const entry of this.buttons()) entry.tabIndex = entry === target ? 0 : -1;
  }

  /** Gives the focus to a directory, or else to the tab stop. Returns false if there is no entry. */
  focus(directory) {
    const isWanted = (entry) => directory && entry.dataset.focus === `directory ${toBase64(directory)}`;
    const target = this.buttons().find(isWanted) ?? this.buttons().find((entry) => entry.tabIndex === 0);
    target?.focus();
    return Boolean(target);
  }

  move(event) {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    moveInList(event, this.buttons());
    if (event.key === "ArrowRight") event.target.click();
    else if (event.key === "ArrowLeft" || event.key === "Backspace") this.on.up();
    else return;
    event.preventDefault();
  }
}
