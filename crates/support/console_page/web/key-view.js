// Shows one key: its value, its versions, and who has written it when.

import { link } from "./address.js";
import { authorText, timeText, valueDifference } from "./differences.js";
import { button, code, element, focusable } from "./elements.js";
import { kindOf } from "./failures.js";
import { bytes, encode, nameText, toBase64, toBytes } from "./format.js";
import { leaseLink } from "./leases.js";
import { Loader } from "./loader.js";
import { etcdctl } from "./session.js";
import { texts } from "./texts.js";
import { describe, lineEnd } from "./values.js";

/** Returns a key's value at a revision, or now, or `null` if the key does not exist then. */
export const readKey = (request, key, revision = 0) => request("key", { key: toBase64(key), revision }).catch((failure) => {
  if (kindOf(failure) !== "notFound") throw failure;
  return null;
});

function renderOrigin({ time, author, needs_root: needsRoot }) {
  const facts = [texts.writtenAt(time ? timeText({ time }, true) : texts.unknownTime), needsRoot ? texts.authorNeedsRoot : authorText({ author })];
  return [element("p", { className: "muted" }, facts.filter(Boolean).join(" · "))];
}

export class KeyView {
  /** `on` has the functions `version(revision)`, `edit(start)` and `remove(key, seen)`, and `allowsWrites()`. */
  constructor(request, on) {
    this.on = on;
    this.loader = new Loader(request, (data) => this.render(data));
    // These can take seconds, and the value does not wait for them.
    this.origin = new Loader(request, renderOrigin, element("div", { className: "origin" }));
    this.difference = new Loader(request, ({ before, after }) => [valueDifference(before, after)]);
  }

  /** Shows a key as of `revision`. With 0, it follows the current value. */
  open(key, revision) {
    const name = `${toBase64(key)} ${revision}`;
    if (name !== this.loader.name) Object.assign(this, { key, format: null });
    return this.loader.open(name, async (request, last) => {
      const current = await readKey(request, key);
      const value = revision ? await readKey(request, key, revision) : current;
      const newest = current ?? value;
      // The versions are read as of that value, however often the key is written meanwhile.
      const isKnown = last?.newest === newest?.mod_revision;
      const history = !newest ? null : isKnown ? last.history : await request("history", { key: toBase64(key), revision: newest.mod_revision });
      return { value, newest: newest?.mod_revision, isCurrent: value?.mod_revision === current?.mod_revision, history };
    });
  }

  clear(note) {
    this.loader.clear(note);
    this.origin.clear();
    this.difference.clear();
  }

  refresh() {
    this.loader.refresh();
    for (const part of [this.origin, this.difference].filter(({ failure }) => failure)) part.refresh();
  }

  showTexts() {
    for (const part of [this.loader, this.origin, this.difference]) part.show();
  }

  render({ value, isCurrent, history }) {
    const { key } = this;
    const title = element("h3", {}, focusable("name", element("a", { href: link("keys", { key }) }, code(nameText(key)))));
    const links = [
      etcdctl && focusable("past", element("a", { href: link("history", { kind: "key", text: key, since: "1" }) }, texts.keyHistory)),
      focusable("access", element("a", { href: link("users", { key }) }, texts.whoHasAccess)),
    ];
    const facts = (...items) => element("p", { className: "muted" }, ...items.filter(Boolean).flatMap((item, at) => (at ? [" · ", item] : [item])));
    if (!value) return [title, element("p", {}, isCurrent ? texts.noSuchKey : texts.noKeyThen), facts(...links)];

    const stored = toBytes(value.value);
    const described = describe(stored, value.yaml);
    const lease = value.lease !== "0" && focusable("lease", element("a", { href: leaseLink(value.lease) }, `${texts.lease} ${value.lease}`));
    this.origin.open(`${value.key} ${value.mod_revision}`, (request) => request("author", { key: value.key, revision: value.mod_revision }));
    return [
      title, facts(described.kind && nameText(encode(described.kind)), bytes(stored.length), lease, ...links), this.origin.root,
      ...this.content(value, described, history.versions),
      ...(isCurrent ? this.actions(value, described, history.can_write) : [element("p", { className: "muted" }, texts.olderVersion)]),
    ];
  }

  /** The choice of a format and a version, and the value in that format. */
  content(value, described, known) {
    // A compaction leaves no list of versions for an old value.
    const isListed = known.some(({ revision }) => revision === value.mod_revision);
    const versions = isListed ? known : [...known, { revision: value.mod_revision, version: value.version }];
    const previous = versions.find(({ revision }) => revision < value.mod_revision);
    const names = [...Object.keys(described.formats), ...(previous && (described.isText || value.yaml) ? ["changes"] : [])];
    const format = (this.shownFormat = names.includes(this.format) ? this.format : described.best);

    const formats = names.map((name) => {
      const choice = button(texts.formats[name], () => {
        this.format = name;
        this.loader.show();
      });
      choice.setAttribute("aria-pressed", String(name === format));
      return focusable(name, choice);
    });
    const options = versions.map(({ revision, version }) => (
      element("option", { value: revision, selected: revision === value.mod_revision }, texts.versionOf(version, revision))
    ));
    const choice = focusable("history", element("select", { ariaLabel: texts.history }, ...options));
    choice.addEventListener("change", () => this.on.version(choice.selectedIndex ? choice.value : ""));
    const shown = format === "changes" ? this.changesSince(previous.revision, value)
      : focusable("value", element("pre", { tabIndex: 0 }, described.formats[format]()));
    return [element("div", { className: "formats" }, ...formats, choice), shown];
  }

  changesSince(revision, value) {
    const text = (version) => version.yaml ?? describe(toBytes(version.value)).formats.text();
    this.difference.open(`${value.key} ${value.mod_revision}`, async (request) => (
      { before: text(await request("key", { key: value.key, revision })), after: text(value) }
    ));
    return this.difference.root;
  }

  actions(seen, described, canWrite) {
    if (!this.on.allowsWrites()) return [];
    if (!canWrite) return [element("p", { className: "muted" }, texts.mayOnlyRead)];
    // Other bytes than text would be lost in the editor, and so would the difference between line ends.
    const obstacle = !described.isText ? texts.binaryValue : lineEnd(described.formats.text()) ? "" : texts.mixedLineEnds;
    const edit = button(texts.edit, () => this.on.edit({ key: this.key, seen, mayIndent: this.shownFormat !== "text" }));
    edit.hidden = Boolean(obstacle);
    const remove = button(texts.remove, () => this.on.remove(this.key, seen));
    return [obstacle && element("p", { className: "muted" }, obstacle), element("div", { className: "buttons" }, focusable("edit", edit), focusable("remove", remove))];
  }
}
