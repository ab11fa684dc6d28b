// The view of keys and values. The server returns only what the user's roles permit.

import { link, parameter, record, textParameter } from "./address.js";
import { failureNote, valueDifference } from "./differences.js";
import { Editor } from "./editor.js";
import { button, code, element, focusable, muted, nameField, replaceKeepingFocus } from "./elements.js";
import { bytes, clock, encode, nameText, toBase64, toBytes } from "./format.js";
import { KeyList } from "./key-list.js";
import { leaseLink } from "./leases.js";
import { etcdctl } from "./session.js";
import { texts } from "./texts.js";
import { describe, exactText, lineEnd } from "./values.js";

const CHANGES_SHOWN = 50;
/** A search begins after this pause in typing. */
const TYPING_PAUSE_MS = 250;
const KEY_NOT_FOUND = "etcdserver: key not found";
const SLASH = 47;

/** The directory in which a key or a directory is listed. A slash at the beginning is no directory of its own. */
function parent(name) {
  const slash = name.slice(0, -1).lastIndexOf(SLASH);
  return name.slice(0, slash > 0 ? slash + 1 : 0);
}

const directoryOf = (key) => parent(Uint8Array.from([...key, 0]));

/** What one user sees of the keys. A login begins with a new one, so nothing remains of the user before. */
export class KeyBrowser {
  /** `request` fetches JSON from a path of the console as the user. `confirm` takes a question, its action and further elements. */
  constructor(root, request, confirm) {
    Object.assign(this, { root, request, confirm, canWrite: false, prefix: new Uint8Array(), key: null, since: 0, format: null, changes: [] });
    this.path = element("nav", { className: "path" });
    this.newKey = button("", () => this.create());
    this.newKey.hidden = true;
    this.search = nameField({ type: "search", className: "search" });
    this.search.addEventListener("input", () => {
      clearTimeout(this.typing);
      this.typing = setTimeout(() => this.find(), TYPING_PAUSE_MS);
    });
    this.search.addEventListener("keydown", (event) => {
      if (event.isComposing) return;
      if (event.key === "Enter") this.jump();
      else if (event.key === "ArrowDown") this.list.focus();
      else return;
      event.preventDefault();
    });
    this.list = new KeyList(request, {
      open: (name, isDirectory) => (isDirectory ? this.enter(name) : this.select(name)),
      up: () => this.enter(this.list.search ? this.prefix : parent(this.prefix)),
      more: () => this.attempt(() => this.list.extend()),
      switchSearch: () => this.find(!this.list.isInValues),
    });
    this.detail = element("div", { className: "detail" });
    this.live = element("ul", { className: "changes" });
    this.liveTitle = element("h3");
    this.earlier = element("a", { hidden: !etcdctl });
    this.partial = element("p", { className: "muted", hidden: true });
    this.error = element("p", { className: "warning", hidden: true });
    this.error.setAttribute("role", "alert");
    this.attach();
  }

  /** Puts this view's elements into the page. */
  attach() {
    this.root.replaceChildren(
      element("div", { className: "above" }, this.path, this.newKey), this.error,
      element("div", { className: "browser" }, element("div", {}, this.search, this.list.root), this.detail),
      this.liveTitle, this.partial, this.live, this.earlier,
    );
    this.showTexts();
  }

  allowWrites(canWrite) {
    this.canWrite = canWrite;
    this.newKey.hidden = !canWrite;
  }

  showTexts() {
    this.path.setAttribute("aria-label", texts.path);
    this.search.setAttribute("aria-label", texts.search);
    this.search.placeholder = texts.search;
    this.newKey.textContent = texts.newKey;
    this.liveTitle.textContent = texts.changes;
    this.earlier.textContent = texts.older;
    this.partial.textContent = texts.partialChanges;
    this.showPath();
    this.list.show();
    this.showChanges();
    // A value that the user is editing is not replaced.
    if (!this.draft) this.showDetail();
  }

  /** Shows what the URL names. A key without a prefix is shown in its directory. */
  async followAddress() {
    const key = parameter("key");
    this.setPrefix(location.hash.includes("prefix=") || textParameter("search") ? parameter("prefix") : directoryOf(key));
    this.search.value = textParameter("search");
    this.isInValues = textParameter("in") === "values" && Boolean(this.search.value);
    await this.load();
    if (key.length) {
      await this.select(key, Number(textParameter("revision")) || 0, false);
    } else if (this.value) {
      this.value = null;
      this.showDetail();
    }
  }

  recordAddress(isNewStep = true) {
    const key = this.value ? this.key : null;
    const revision = key && this.value.mod_revision !== this.history[0]?.revision ? String(this.value.mod_revision) : "";
    record(link("keys", { prefix: this.prefix, search: this.search.value, in: this.isInValues ? "values" : "", key, revision }), isNewStep);
  }

  /** Shows the selected key, if there is one. */
  showDetail() {
    this.list.mark(this.value && this.key);
    const hadFocus = this.detail.contains(document.activeElement);
    if (this.value) {
      this.showValue();
    } else {
      this.draft = null;
      this.detail.replaceChildren(element("p", { className: "muted" }, texts.selectKey), element("p", { className: "muted wide" }, texts.keyboard));
    }
    if (hadFocus && !this.detail.contains(document.activeElement)) this.focusList();
  }

  focusList(directory) {
    if (!this.list.focus(directory)) this.search.focus();
  }

  /** Shows the error if something fails, until something of the same kind succeeds. */
  async attempt(work, isAutomatic = false) {
    try {
      await work();
      if (this.hasFailedAutomatically === isAutomatic) this.error.hidden = true;
    } catch (failure) {
      this.hasFailedAutomatically = isAutomatic;
      this.error.textContent = failure.message;
      this.error.hidden = false;
    }
  }

  isShown(prefix) {
    return toBase64(prefix) === toBase64(this.prefix);
  }

  /** Changes the directory, and removes the key and the changes of the one before. */
  setPrefix(prefix) {
    if (this.isShown(prefix)) return;
    Object.assign(this, { prefix, value: null, selection: Symbol(), changes: [] });
    this.partial.hidden = true;
    this.showPath();
    this.showDetail();
    this.showChanges();
  }

  /** Returns false if the user stays with a draft instead. */
  async enter(prefix) {
    if (!this.isShown(prefix) && !await this.closeEditor()) return false;
    const left = this.prefix;
    this.setPrefix(prefix);
    this.search.value = "";
    this.isInValues = false;
    this.recordAddress();
    const focused = document.activeElement;
    await this.load();
    // The user may have gone on meanwhile.
    if (document.activeElement === focused || !focused.isConnected && !this.detail.contains(document.activeElement)) this.focusList(left);
    return true;
  }

  async load() {
    clearTimeout(this.typing);
    await this.attempt(async () => {
      const revision = await this.list.open(this.prefix, this.search.value, this.isInValues);
      this.since ||= revision ?? 0;
    });
  }

  /** Searches names by default. A search in values reads all of them, so the user must ask for it again. */
  async find(isInValues = false) {
    this.isInValues = isInValues && Boolean(this.search.value);
    this.recordAddress(!this.list.search);
    await this.load();
  }

  /** Opens the key or the directory whose name was typed, in full or from here. Otherwise goes to the search's results. */
  async jump() {
    clearTimeout(this.typing);
    // The text of a search in values is no name.
    const isInValues = this.isInValues && this.search.value === this.list.wanted.search;
    const typed = encode(isInValues ? "" : this.search.value);
    for (const name of typed.length ? [Uint8Array.from([...this.prefix, ...typed]), typed] : []) {
      // A name that the user may not read is no error here.
      const exists = name.at(-1) === SLASH
        ? await this.request("keys", { prefix: toBase64(name) }).then((page) => page.count > 0, () => false)
        : await this.request("key", { key: toBase64(name) }).then(() => true, () => false);
      if (!exists) continue;
      const hasEntered = await this.enter(directoryOf(name));
      if (hasEntered && name.at(-1) !== SLASH) await this.select(name, 0, false);
      return;
    }
    await this.find(isInValues);
    this.focusList();
  }

  showPath() {
    this.earlier.href = link("history", { text: this.prefix });
    const steps = [];
    for (let prefix = this.prefix; prefix.length; prefix = parent(prefix)) {
      steps.unshift([nameText(prefix.slice(parent(prefix).length)), prefix]);
    }
    steps.unshift([texts.top, new Uint8Array()]);
    this.path.replaceChildren(...steps.map(([name, prefix]) => button(name, () => this.enter(prefix))));
  }

  async select(key, revision = 0, isNewStep = true) {
    if (!await this.closeEditor()) return;
    const turn = (this.selection = Symbol());
    await this.attempt(async () => {
      const read = await this.read(key, revision);
      if (turn !== this.selection) return;
      Object.assign(this, read, { format: null });
      this.showDetail();
      this.recordAddress(isNewStep);
    });
  }

  /** A key, its value and its history. They replace the shown ones together, or the buttons would change another key. */
  async read(key, revision) {
    const value = await this.request("key", { key: toBase64(key), revision });
    return { key, value, history: await this.request("history", { key: toBase64(key) }) };
  }

  showValue() {
    const { value } = this;
    this.draft = null;
    const described = describe(toBytes(value.value), value.yaml);
    const format = this.format ?? described.best;
    const previous = this.history.find(({ revision }) => revision < value.mod_revision);
    const isComparable = previous && (described.isText || value.yaml);
    const formats = [...Object.keys(described.formats), ...(isComparable ? ["changes"] : [])].map((name) => {
      const choice = button(texts.formats[name], () => {
        this.format = name;
        this.showValue();
      });
      choice.setAttribute("aria-pressed", String(name === format));
      return focusable(name, choice);
    });
    const versions = this.history.map(({ revision, version }) => {
      const option = element("option", { value: revision }, texts.versionOf(version, revision));
      option.selected = revision === value.mod_revision;
      return option;
    });
    const history = focusable("history", element("select", {}, ...versions));
    history.setAttribute("aria-label", texts.history);
    history.addEventListener("change", () => this.select(this.key, Number(history.value)));
    const facts = [described.kind && nameText(encode(described.kind)), bytes(toBytes(value.value).length)];
    const lease = value.lease === "0" ? [] : [" · ", focusable("lease", element("a", { href: leaseLink(value.lease) }, `${texts.lease} ${value.lease}`))];
    const name = element("a", { href: link("keys", { key: this.key }) }, code(nameText(this.key)));
    const past = focusable("past", element("a", { href: link("history", { kind: "key", text: this.key, since: "1" }) }, texts.keyHistory));
    const parts = [
      element("h3", {}, focusable("name", name)),
      element("p", { className: "muted" }, facts.filter(Boolean).join(" · "), ...lease, ...(etcdctl ? [" · ", past] : [])),
      element("div", { className: "formats" }, ...formats, history),
      format === "changes" ? this.changesSince(previous.revision) : focusable("value", element("pre", { tabIndex: 0 }, described.formats[format]())),
    ];
    // An older version can't be changed.
    if (this.canWrite && value.mod_revision === this.history[0]?.revision) {
      const edit = button(texts.edit, () => this.edit(described.formats.text(), format !== "text"));
      // Other bytes than text would be lost in the editor, and so would the difference between line ends.
      const hasMixedLines = described.isText && !lineEnd(described.formats.text());
      edit.hidden = !described.isText || hasMixedLines;
      if (hasMixedLines) parts.push(element("p", { className: "muted" }, texts.mixedLineEnds));
      const remove = button(texts.remove, () => this.write("DELETE", null, [texts.askDelete(nameText(this.key), Boolean(etcdctl)), texts.remove]));
      parts.push(element("div", { className: "buttons" }, focusable("edit", edit), focusable("remove", remove)));
    }
    replaceKeepingFocus(this.detail, ...parts);
  }

  /** An element that receives the lines in which the shown value differs from that of an earlier revision. */
  changesSince(revision) {
    const { value } = this;
    const text = (version) => version.yaml ?? describe(toBytes(version.value)).formats.text();
    const target = element("div", {}, muted(texts.loading));
    this.request("key", { key: value.key, revision }).then((earlier) => valueDifference(text(earlier), text(value)), failureNote)
      .then((result) => target.replaceChildren(result));
    return target;
  }

  /** Whether the user has typed something that is not written yet. */
  hasDraft() {
    return Boolean(this.draft?.isChanged());
  }

  /** Closes the editor, unless the user keeps an unsaved draft. Returns whether it is closed. */
  async closeEditor() {
    if (this.hasDraft() && !await this.confirm(texts.askDiscard, texts.discard)) return false;
    if (this.draft) this.dropDraft();
    return true;
  }

  /** Shows the key instead of the editor, and reads it again, because its changes were not followed meanwhile. */
  dropDraft() {
    this.error.hidden = true;
    this.showDetail();
    this.attempt(() => this.reload(), true);
  }

  /** `draft` has the function `isChanged`. */
  openEditor(draft, ...parts) {
    this.draft = draft;
    // A key that is still being read must not replace the editor.
    this.selection = Symbol();
    this.detail.replaceChildren(...parts);
  }

  edit(text, mayIndent) {
    const editor = new Editor(text, mayIndent);
    editor.field.setAttribute("aria-label", nameText(this.key));
    const save = button(texts.save, () => {
      const value = editor.value();
      if (value === text) {
        this.dropDraft();
        return;
      }
      const action = editor.problem() ? texts.writeAnyway : texts.change;
      this.write("PUT", value, [texts.askWrite(nameText(this.key)), action, editor.review()]);
    }, "primary");
    this.openEditor(
      editor, element("h3", {}, code(nameText(this.key))), editor.field,
      editor.isIndented ? element("small", {}, texts.onlyIndented) : "", editor.warning,
      element("div", { className: "buttons" }, button(texts.cancel, () => this.closeEditor()), save),
    );
    editor.field.setSelectionRange(0, 0);
    editor.field.focus();
  }

  /** Shows a form for a new key, which begins with the prefix that is shown. */
  async create() {
    if (!await this.closeEditor()) return;
    const prefix = nameText(this.prefix);
    // Line ends and other bytes than text can't be typed.
    const isText = exactText(this.prefix) === prefix;
    const name = nameField({ value: isText ? prefix : "", required: true });
    const editor = new Editor(null, false);
    const form = element(
      "form", {}, element("h3", {}, texts.newKey),
      element("label", {}, texts.key, name), element("label", {}, texts.value, editor.field), editor.warning,
      element(
        "div", { className: "buttons" }, button(texts.cancel, () => this.closeEditor()),
        element("button", { type: "submit", className: "primary" }, texts.create),
      ),
    );
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.put(name.value, editor);
    });
    this.openEditor(editor, form);
    name.focus();
    name.setSelectionRange(name.value.length, name.value.length);
  }

  /** Creates a key after the user has confirmed it, unless it exists. */
  async put(name, editor) {
    if (!await this.confirm(texts.askCreate(name), editor.problem() ? texts.writeAnyway : texts.create, editor.review())) return;
    await this.attempt(async () => {
      const key = encode(name);
      const { is_written: isWritten } = await this.request("key", { key: toBase64(key), revision: 0 }, { method: "PUT", body: editor.value() });
      if (!isWritten) throw new Error(texts.exists);
      this.draft = null;
      await this.enter(directoryOf(key));
      await this.select(key);
    });
  }

  /** Changes the selected key, unless somebody else has changed it meanwhile. `question` has the arguments of `confirm`. */
  async write(method, body, question) {
    // The value may be reloaded while the question is open.
    const query = { key: toBase64(this.key), revision: this.value.mod_revision };
    if (!await this.confirm(...question)) return;
    await this.attempt(async () => {
      const { is_written: isWritten } = await this.request("key", query, { method, body });
      if (!isWritten) throw new Error(this.draft ? texts.draftIsOutdated : texts.changedMeanwhile);
      if (method === "PUT") {
        this.draft = null;
        await this.select(this.key, 0, false);
        return;
      }
      this.value = null;
      this.showDetail();
      this.recordAddress(false);
      await this.list.reload();
    });
  }

  /** Shows what has changed since the last call, and reloads the list and the selected key if they have. */
  async refresh() {
    await this.attempt(async () => {
      if (this.list.isLoading) return;
      // The first list has failed, as without a quorum.
      if (!this.since) await this.followAddress();
      const { since, prefix } = this;
      const news = await this.request("changes", { prefix: toBase64(prefix), since });
      // Another call has been faster, or the user has left the directory.
      if (this.since !== since || !this.isShown(prefix)) return;
      this.since = news.revision;
      if (!news.changes.length && !news.is_partial) return;
      this.partial.hidden &&= !news.is_partial;
      const time = Date.now() / 1000;
      this.changes = [...news.changes.reverse().map((change) => ({ ...change, time })), ...this.changes];
      this.changes.length = Math.min(this.changes.length, CHANGES_SHOWN);
      this.showChanges();
      if (news.is_partial || news.changes.some((change) => change.key === this.value?.key)) await this.reload();
      const isOutdated = news.is_partial || news.changes.some((change) => this.list.isAffectedBy(change));
      if (isOutdated && !this.list.isLoading && !this.isInValues) await this.list.reload();
    }, true);
  }

  /** Shows the current value of the selected key, unless the user is editing or has chosen an older version. */
  async reload() {
    const { key, value } = this;
    if (!value || this.draft || value.mod_revision !== this.history[0]?.revision) return;
    const current = await this.read(key, 0).catch((failure) => {
      if (failure.message !== KEY_NOT_FOUND) throw failure;
      return { value: null };
    });
    if (this.value !== value || this.draft || current.value?.mod_revision === value.mod_revision) return;
    Object.assign(this, current, { format: null });
    this.showDetail();
  }

  showChanges() {
    const items = this.changes.map((change) => {
      const key = toBytes(change.key);
      const name = change.is_deletion ? code(nameText(key))
        : focusable(`${change.revision} ${change.key}`, element("a", { href: link("keys", { prefix: this.prefix, key }) }, code(nameText(key))));
      return element("li", {}, muted(`${clock(change.time)} `), change.is_deletion ? texts.deleted : texts.written, " ", name);
    });
    const none = element("li", { className: "muted" }, texts.noChanges);
    replaceKeepingFocus(this.live, ...(items.length ? items : [none]));
  }
}
