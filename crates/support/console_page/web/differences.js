// Shows how keys differ between two moments. Keys and values become text, never HTML.

import { button, code, element, muted, withCommands } from "./elements.js";
import { encode, nameText, toBase64, toBytes } from "./format.js";
import { indented, isJson } from "./json-text.js";
import { changedLines } from "./sequences.js";
import { texts } from "./texts.js";

const LEVELS = { added: "good", changed: "warn", deleted: "bad", create: "good", update: "warn", delete: "bad" };
const LINE_CLASSES = { "+": "good", "-": "bad", "@": "muted", "\\": "muted", "…": "muted" };

/** A selection is `{kind, text}`, where the latter is bytes. */
export const selectionQuery = ({ kind, text }) => ({ kind, text: toBase64(text) });

/** `kind` is that of a change, or the action of an undo. */
export const kindBadge = (kind) => element("span", { className: `kind ${LEVELS[kind] ?? "note"}` }, texts.kinds[kind]);

/** A key, below kind and name of its object if it has one of Kubernetes. */
export function keyLabel({ key, object }) {
  const name = code(nameText(toBytes(key)));
  return element("span", { className: "label" }, ...(object ? [nameText(encode(object)), element("small", {}, name)] : [name]));
}

/** `reveal` returns the same difference with the data of a Secret. */
export function diffLines({ kind, lines, more_lines: more, is_masked: isMasked }, reveal) {
  if (!lines.length) return element("p", { className: "muted" }, kind === "changed" ? texts.onlyLease : texts.emptyValue);
  const rows = lines.map((line) => element("span", { className: LINE_CLASSES[line[0]] ?? "" }, line));
  const shown = element("div", {}, element("pre", { className: "diff", tabIndex: 0 }, ...rows, more ? muted(texts.moreLines(more)) : ""));
  if (isMasked) shown.append(button(texts.showSecret, () => shown.replaceWith(difference(reveal, "shown")), "offer"));
  return shown;
}

/** Shows the lines in which two texts differ. JSON is compared indented, unless only its white space differs. */
export function valueDifference(before, after) {
  if (before === after) return element("p", { className: "muted" }, texts.sameValue);
  const both = isJson(before) && isJson(after) ? [indented(before), indented(after)] : [];
  const found = both[0] === both[1] ? changedLines(before, after) : changedLines(...both);
  const visible = (line) => line.split("\t").map((part) => nameText(encode(part))).join("\t");
  return diffLines({ ...found, lines: found.lines.map(visible) });
}

export function failureNote(failure) {
  // The advice of etcdctl may name flags, which the page does not have.
  const advice = failure.advice?.includes("--") ? texts.onCommandLine(failure.advice) : failure.advice;
  const note = element("p", { className: "warning" }, failure.message, advice ? element("small", {}, ...withCommands(advice)) : "");
  note.setAttribute("role", "alert");
  return note;
}

/** An element that receives a difference when it has arrived. `read` gets whether the data of Secrets is to be shown. */
export function difference(read, secrets = "") {
  const target = element("div", {}, muted(texts.loading));
  read(secrets).then((found) => (found ? diffLines(found, read) : element("p", { className: "muted" }, texts.sameValue)), failureNote)
    .then((result) => target.replaceChildren(result));
  return target;
}

/** Returns a function that reads the difference of one key between two revisions. */
export const keyDifference = (request, key, since, until) => async (secrets) => (
  (await request("diff", { kind: "key", text: key, since, until, secrets })).differences[0]
);
