// Changes a key: the user's draft, and a write from its confirmation until its outcome is known.

import { confirmChange } from "./dialogs.js";
import { Editor } from "./editor.js";
import { button, code, element, nameField } from "./elements.js";
import { failureNote, isRefusal } from "./failures.js";
import { encode, nameText, toBase64, toBytes } from "./format.js";
import { readKey } from "./key-view.js";
import { texts } from "./texts.js";
import { describe, exactText } from "./values.js";

/** A write whose response was lost is looked for at this interval, for ten minutes. */
const CHECK_MS = 2000;
const CHECKS_MAX = 300;

const textOf = (value) => describe(toBytes(value.value)).formats.text();

/**
 * A write that takes effect only if the key still has the revision that the user has seen.
 *
 * Its `state` is `sending` or `checking` while it is pending. It ends as `written`, `refused` or `conflict`. After a
 * lost response, it may be `notYet` or `unknown` until a later read finds out more.
 */
export class Write {
  /** `seen` is the value that the write replaces, or `null`. `value` is the new text, or `null` to delete the key. */
  constructor(key, seen, value) {
    Object.assign(this, { key, revision: seen?.mod_revision ?? 0, value, state: "sending", failure: null, current: seen });
  }

  isPending() {
    return ["sending", "checking"].includes(this.state);
  }

  /** Calls `onChange` with each new state. */
  async send(request, onChange) {
    Object.assign(this, { request, onChange });
    onChange();
    const options = this.value === null ? { method: "DELETE" } : { method: "PUT", body: this.value };
    const result = await request("key", { key: toBase64(this.key), revision: this.revision }, options).catch((failure) => {
      this.failure = failure;
    });
    this.become(result?.is_written ? "written" : this.failure && isRefusal(this.failure) ? "refused" : "checking");

    for (let checks = 0; checks < CHECKS_MAX && ["checking", "notYet", "unknown"].includes(this.state); checks += 1) {
      if (checks) await new Promise((resolve) => { setTimeout(resolve, CHECK_MS); });
      if (this.isRepeated) return;
      await this.check();
    }
  }

  /** Reads the key to find out what has happened. */
  async check() {
    const current = await readKey(this.request, this.key).catch(() => undefined);
    if (current === undefined) {
      this.become(this.failure ? "unknown" : "conflict");
      return;
    }
    this.current = current;
    const isUnchanged = (current?.mod_revision ?? 0) === this.revision;
    const isWanted = this.value === null ? !current : current?.value === toBase64(encode(this.value));
    // Even if this write was rejected, the key may have the value from an earlier attempt.
    this.become(isWanted ? "written" : isUnchanged && this.failure ? "notYet" : "conflict");
  }

  become(state) {
    if (state === this.state || this.isRepeated) return;
    this.state = state;
    this.onChange();
  }

  /** The elements that say how things stand. */
  describe() {
    const isDeletion = this.value === null;
    const conflict = this.failure ? "overtaken" : !this.revision ? "exists" : !this.current ? "deletedMeanwhile" : "changedMeanwhile";
    const name = { conflict, written: isDeletion ? "deleted" : "saved" }[this.state] ?? this.state;
    const next = this.state === "conflict" && !isDeletion && this.revision ? texts.draftStays[this.current ? "changed" : "deleted"] : "";
    const className = this.isPending() ? "muted" : this.state === "written" ? "done" : "warning";
    const showsFailure = ["refused", "notYet", "unknown"].includes(this.state);
    return [element("p", { className }, `${texts.outcomes[name]} ${next}`.trim()), showsFailure ? failureNote(this.failure) : ""];
  }
}

/** The form for a key's new value, or for a new key. */
export class Draft {
  /**
   * `start` is `{key, seen, mayIndent}`, or `{prefix}` for a new key. `on` has the functions `write`, which gets a
   * confirmed `Write`, `unchanged` and `cancel`.
   */
  constructor({ key = null, seen = null, mayIndent = false, prefix }, on) {
    Object.assign(this, { key, seen, on, editor: new Editor(seen && textOf(seen), mayIndent) });
    if (!key) {
      // Line ends and other bytes than text can't be typed.
      this.name = nameField({ value: exactText(prefix) === nameText(prefix) ? nameText(prefix) : "", required: true });
    }
    this.root = element("form");
    this.root.addEventListener("submit", (event) => {
      event.preventDefault();
      this.save();
    });
    this.show();
  }

  show() {
    const { editor, key } = this;
    editor.showProblem();
    editor.field.setAttribute("aria-label", key ? nameText(key) : texts.value);
    const fields = key
      ? [element("h3", {}, code(nameText(key))), editor.field, editor.isIndented ? element("small", {}, texts.onlyIndented) : ""]
      : [element("h3", {}, texts.newKey), element("label", {}, texts.key, this.name), element("label", {}, texts.value, editor.field)];
    const save = element("button", { type: "submit", className: "primary" }, key ? texts.save : texts.create);
    this.root.replaceChildren(...fields, editor.warning, element("div", { className: "buttons" }, button(texts.cancel, this.on.cancel), save));
  }

  focus() {
    const [field, at] = this.key ? [this.editor.field, 0] : [this.name, this.name.value.length];
    field.setSelectionRange(at, at);
    field.focus();
  }

  /** Makes the next write replace `current`, after the user has been told of it. A new key never replaces one. */
  rebase(current) {
    if (this.key) this.seen = current;
  }

  async save() {
    const { editor, seen } = this;
    // The dialog shows this very write.
    const write = new Write(this.key ?? encode(this.name.value), seen, editor.value());
    const before = seen && textOf(seen);
    if (write.value === before) {
      this.on.unchanged();
      return;
    }
    const question = (seen ? texts.askWrite : texts.askCreate)(nameText(write.key));
    const action = editor.problem() ? texts.writeAnyway : seen ? texts.change : texts.create;
    if (await confirmChange(question, action, editor.review(before, write.value))) this.on.write(write);
  }
}
