// Keys and values, for users who have logged in. The server returns only what their roles permit.

import { element } from "./charts.js";
import { describe, exactText, lineEnd } from "./values.js";

const CHANGES_SHOWN = 50;
const KEY_NOT_FOUND = "etcdserver: key not found";

const toBytes = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));
const toBase64 = (bytes) => btoa(String.fromCharCode(...bytes));

const encode = (text) => new TextEncoder().encode(text);

/** A name as text. Bytes that are not valid UTF-8 become `\xNN`. */
export function nameText(bytes) {
  return exactText(bytes) ?? Array.from(bytes, (byte) => (
    byte >= 32 && byte < 127 ? String.fromCharCode(byte) : `\\x${byte.toString(16).padStart(2, "0")}`
  )).join("");
}

/** What one user sees of the keys. A login begins with a new one, so nothing remains of the user before. */
export class KeyBrowser {
  /** `request` fetches JSON from a path of the console as the user. `confirm` asks a question, and names the action. */
  constructor(root, request, confirm) {
    Object.assign(this, { root, request, confirm, canWrite: false, prefix: new Uint8Array(), key: null, since: 0, format: null, changes: [] });
    this.path = element("nav", { className: "path" });
    this.newKey = element("button", { type: "button", hidden: true });
    this.newKey.addEventListener("click", () => this.create());
    this.list = element("ul", { className: "entries" });
    this.more = element("button", { type: "button", hidden: true });
    this.more.addEventListener("click", () => this.load(this.next));
    this.detail = element("div", { className: "detail" });
    this.live = element("ul", { className: "changes" });
    this.liveTitle = element("h3");
    this.partial = element("p", { className: "muted", hidden: true });
    this.error = element("p", { className: "warning", hidden: true });
    this.error.setAttribute("role", "alert");
    root.replaceChildren(
      element("div", { className: "above" }, this.path, this.newKey), this.error,
      element("div", { className: "browser" }, element("div", {}, this.list, this.more), this.detail),
      this.liveTitle, this.partial, this.live,
    );
  }

  allowWrites(canWrite) {
    this.canWrite = canWrite;
    this.newKey.hidden = !canWrite;
  }

  setTexts(texts) {
    this.texts = texts;
    this.path.setAttribute("aria-label", texts.path);
    this.more.textContent = texts.more;
    this.newKey.textContent = texts.newKey;
    this.liveTitle.textContent = texts.changes;
    this.partial.textContent = texts.partialChanges;
    this.showPath();
    this.showChanges();
    // What the user is writing stays.
    if (!this.isEditing) this.showDetail();
  }

  /** Shows the selected key, if there is one. */
  showDetail() {
    if (this.value) {
      this.showValue();
      return;
    }
    this.isEditing = false;
    this.detail.replaceChildren(element("p", { className: "muted" }, this.texts.selectKey));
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

  async enter(prefix) {
    this.prefix = prefix;
    this.showPath();
    await this.load(null);
  }

  async load(after) {
    await this.attempt(async () => {
      const page = await this.request("keys", { prefix: toBase64(this.prefix), after: after ?? "" });
      const entries = page.entries.map((entry) => {
        const name = toBytes(entry.name);
        const label = nameText(name.slice(this.prefix.length));
        const button = element("button", { type: "button", className: entry.is_directory ? "directory" : "" }, label);
        button.addEventListener("click", () => (entry.is_directory ? this.enter(name) : this.select(name)));
        return element("li", {}, button);
      });
      if (after === null) this.list.replaceChildren(...entries);
      else this.list.append(...entries);
      if (!this.list.childElementCount) this.list.append(element("li", { className: "muted" }, this.texts.noKeys));
      this.next = page.next;
      this.more.hidden = !page.next;
      this.since ||= page.revision;
    });
  }

  showPath() {
    const steps = [[this.texts.top, new Uint8Array()]];
    let begin = 0;
    this.prefix.forEach((byte, at) => {
      if (byte !== 47 || at === 0) return;
      steps.push([nameText(this.prefix.slice(begin, at + 1)), this.prefix.slice(0, at + 1)]);
      begin = at + 1;
    });
    this.path.replaceChildren(...steps.map(([name, prefix]) => {
      const button = element("button", { type: "button" }, name);
      button.addEventListener("click", () => this.enter(prefix));
      return button;
    }));
  }

  async select(key, revision = 0) {
    await this.attempt(async () => {
      Object.assign(this, await this.read(key, revision), { format: null });
      this.showValue();
    });
  }

  /** A key, its value and its history. They replace the shown ones together, or the buttons would change another key. */
  async read(key, revision) {
    const value = await this.request("key", { key: toBase64(key), revision });
    return { key, value, history: await this.request("history", { key: toBase64(key) }) };
  }

  showValue() {
    const { texts, value } = this;
    this.isEditing = false;
    const described = describe(toBytes(value.value));
    const format = this.format ?? described.best;
    const formats = Object.keys(described.formats).map((name) => {
      const button = element("button", { type: "button" }, texts.formats[name]);
      button.setAttribute("aria-pressed", String(name === format));
      button.addEventListener("click", () => {
        this.format = name;
        this.showValue();
      });
      return button;
    });
    const versions = this.history.map(({ revision, version }) => {
      const option = element("option", { value: revision }, texts.versionOf(version, revision));
      option.selected = revision === value.mod_revision;
      return option;
    });
    const history = element("select", {}, ...versions);
    history.setAttribute("aria-label", texts.history);
    history.addEventListener("change", () => this.select(this.key, history.value));
    const facts = [described.kind, `${toBytes(value.value).length} B`, value.lease !== "0" && `${texts.lease} ${value.lease}`];
    this.detail.replaceChildren(
      element("h3", {}, element("code", {}, nameText(toBytes(value.key)))),
      element("p", { className: "muted" }, facts.filter(Boolean).join(" · ")),
      element("div", { className: "formats" }, ...formats, history),
      element("pre", { tabIndex: 0 }, described.formats[format]()),
    );
    // An older version can't be changed.
    if (this.canWrite && value.mod_revision === this.history[0]?.revision) {
      const edit = element("button", { type: "button" }, texts.edit);
      // Other bytes than text would be lost in the editor, and so would the difference between line ends.
      const hasMixedLines = described.isText && !lineEnd(described.formats.text());
      edit.hidden = !described.isText || hasMixedLines;
      if (hasMixedLines) this.detail.append(element("p", { className: "muted" }, texts.mixedLineEnds));
      edit.addEventListener("click", () => this.edit(described.formats.text()));
      const remove = element("button", { type: "button" }, texts.remove);
      remove.addEventListener("click", () => this.write("DELETE", texts.askDelete(nameText(this.key)), texts.remove, null));
      this.detail.append(element("div", { className: "buttons" }, edit, remove));
    }
  }

  edit(text) {
    const editor = element("textarea", { value: text, rows: 14, spellcheck: false });
    editor.setAttribute("aria-label", nameText(this.key));
    const save = element("button", { type: "button", className: "primary" }, this.texts.save);
    save.addEventListener("click", () => {
      // The editor turns every line end into LF.
      const value = editor.value.replaceAll("\n", lineEnd(text));
      this.write("PUT", this.texts.askWrite(nameText(this.key)), this.texts.change, value);
    });
    const cancel = this.cancelButton();
    this.isEditing = true;
    this.detail.replaceChildren(
      element("h3", {}, element("code", {}, nameText(this.key))), editor,
      element("div", { className: "buttons" }, cancel, save),
    );
    editor.focus();
  }

  cancelButton() {
    const cancel = element("button", { type: "button" }, this.texts.cancel);
    cancel.addEventListener("click", () => {
      this.error.hidden = true;
      this.showDetail();
    });
    return cancel;
  }

  /** Shows a form for a new key, which begins with the prefix that is shown. */
  create() {
    const { texts } = this;
    const prefix = nameText(this.prefix);
    // Line ends and other bytes than text can't be typed.
    const isText = exactText(this.prefix) !== null && !/[\r\n]/.test(prefix);
    const name = element("input", { value: isText ? prefix : "", required: true, autocapitalize: "off", spellcheck: false });
    name.setAttribute("autocomplete", "off");
    const value = element("textarea", { rows: 10, spellcheck: false });
    const form = element(
      "form", {}, element("h3", {}, texts.newKey),
      element("label", {}, texts.key, name), element("label", {}, texts.value, value),
      element(
        "div", { className: "buttons" }, this.cancelButton(),
        element("button", { type: "submit", className: "primary" }, texts.create),
      ),
    );
    form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.put(name.value, value.value);
    });
    this.isEditing = true;
    this.detail.replaceChildren(form);
    name.focus();
    name.setSelectionRange(name.value.length, name.value.length);
  }

  /** Creates a key after the user has confirmed it, unless it exists. */
  async put(name, value) {
    if (!await this.confirm(this.texts.askCreate(name), this.texts.create)) return;
    await this.attempt(async () => {
      const key = encode(name);
      const { is_written: isWritten } = await this.request("key", { key: toBase64(key), revision: 0 }, { method: "PUT", body: value });
      if (!isWritten) throw new Error(this.texts.exists);
      const slash = key.lastIndexOf(47);
      await this.enter(key.slice(0, slash > 0 ? slash + 1 : 0));
      await this.select(key);
    });
  }

  /** Changes the selected key after the user has confirmed it, unless somebody else has changed it meanwhile. */
  async write(method, question, action, body) {
    // The value may be reloaded while the question is open.
    const query = { key: toBase64(this.key), revision: this.value.mod_revision };
    if (!await this.confirm(question, action)) return;
    await this.attempt(async () => {
      const { is_written: isWritten } = await this.request("key", query, { method, body });
      if (!isWritten) throw new Error(this.texts.changedMeanwhile);
      if (method === "PUT") {
        await this.select(this.key);
        return;
      }
      this.value = null;
      this.showDetail();
      await this.load(null);
    });
  }

  /** Shows what has changed since the last call, and reloads the selected key if it has. */
  async refresh() {
    await this.attempt(async () => {
      const { since } = this;
      const news = await this.request("changes", { prefix: toBase64(this.prefix), since });
      // Another call has been faster.
      if (this.since !== since) return;
      this.since = news.revision;
      if (!news.changes.length && !news.is_partial) return;
      this.partial.hidden &&= !news.is_partial;
      const time = new Date().toLocaleTimeString(this.texts.tag);
      this.changes = [...news.changes.reverse().map((change) => ({ ...change, time })), ...this.changes];
      this.changes.length = Math.min(this.changes.length, CHANGES_SHOWN);
      this.showChanges();
      if (news.is_partial || news.changes.some((change) => change.key === this.value?.key)) await this.reload();
    }, true);
  }

  /** Shows the current value of the selected key, unless the user is editing or has chosen an older version. */
  async reload() {
    const { key, value } = this;
    if (!value || this.isEditing || value.mod_revision !== this.history[0]?.revision) return;
    const current = await this.read(key, 0).catch((failure) => {
      if (failure.message !== KEY_NOT_FOUND) throw failure;
      return { value: null };
    });
    if (this.value !== value || this.isEditing || current.value?.mod_revision === value.mod_revision) return;
    Object.assign(this, current, { format: null });
    this.showDetail();
  }

  showChanges() {
    const items = this.changes.map((change) => element(
      "li", {}, element("span", { className: "muted" }, `${change.time} `),
      change.is_deletion ? this.texts.deleted : this.texts.written, " ", element("code", {}, nameText(toBytes(change.key))),
    ));
    const none = element("li", { className: "muted" }, this.texts.noChanges);
    this.live.replaceChildren(...(items.length ? items : [none]));
  }
}
