// The editor for a value, and the warning and diff in the dialog that confirms a write.

import { valueDifference } from "./differences.js";
import { element } from "./elements.js";
import { indented, isJson, jsonError, looksLikeJson, withStoredSpacing } from "./json-text.js";
import { texts } from "./texts.js";
import { lineEnd } from "./values.js";

export class Editor {
  /** `stored` is the value's text, or `null` for a new key. With `mayIndent`, JSON in one line is shown indented. */
  constructor(stored, mayIndent) {
    this.stored = stored ?? "";
    this.wasJson = isJson(this.stored);
    this.isNew = stored === null;
    // JSON in several lines has its author's layout already.
    this.isIndented = mayIndent && this.wasJson && !/[\r\n]/.test(this.stored.trim());
    this.field = element("textarea", { value: this.isIndented ? indented(stored) : this.stored, rows: 14, spellcheck: false });
    this.initial = this.field.value;
    this.warning = element("p", { className: "warning", hidden: true });
    this.field.addEventListener("input", () => {
      this.warning.textContent = this.problem();
      this.warning.hidden = !this.warning.textContent;
    });
  }

  isChanged() {
    return this.field.value !== this.initial;
  }

  /** The text to be written. */
  value() {
    if (this.isIndented) return withStoredSpacing(this.stored, this.field.value);
    // The field turns every line end into LF.
    return this.field.value.replaceAll("\n", lineEnd(this.stored));
  }

  /** A warning if the text should be JSON but is not, or else an empty text. */
  problem() {
    const text = this.field.value;
    const error = (this.wasJson || this.isNew && looksLikeJson(text)) && jsonError(text);
    return error ? texts.invalidJson(error) : "";
  }

  /** The elements that show what a write would do. */
  review() {
    const problem = this.problem();
    const warnings = problem ? [element("p", { className: "warning" }, problem)] : [];
    if (this.isNew) return warnings;
    const [before, after] = this.isIndented && problem ? [this.initial, this.field.value] : [this.stored, this.value()];
    return [...warnings, valueDifference(before, after)];
  }
}
