// Shows how keys differ between two moments. Keys and values become text, never HTML.

import { code, element, muted } from "./elements.js";
import { nameText, toBase64, toBytes } from "./format.js";
import { texts } from "./texts.js";

const LEVELS = { added: "good", changed: "warn", deleted: "bad", create: "good", update: "warn", delete: "bad" };
const LINE_CLASSES = { "+": "good", "-": "bad", "@": "muted", "\\": "muted" };

/** A selection is `{kind, text}`, where the latter is bytes. */
export const selectionQuery = ({ kind, text }) => ({ kind, text: toBase64(text) });

/** `kind` is that of a change, or the action of an undo. */
export const kindBadge = (kind) => element("span", { className: `kind ${LEVELS[kind] ?? "note"}` }, texts.kinds[kind]);

/** A key, below kind and name of its object if it has one of Kubernetes. */
export function keyLabel({ key, object }) {
  const name = code(nameText(toBytes(key)));
  return element("span", { className: "label" }, ...(object ? [object, element("small", {}, name)] : [name]));
}

export function diffLines({ kind, lines, more_lines: more }) {
  if (!lines.length) return element("p", { className: "muted" }, kind === "changed" ? texts.onlyLease : texts.emptyValue);
  const rows = lines.map((line) => element("span", { className: LINE_CLASSES[line[0]] ?? "" }, line));
  return element("pre", { className: "diff", tabIndex: 0 }, ...rows, more ? muted(texts.moreLines(more)) : "");
}

export function failureNote(failure) {
  // The advice of etcdctl may name flags, which the page does not have.
  const advice = failure.advice?.includes("--") ? texts.onCommandLine(failure.advice) : failure.advice;
  const note = element("p", { className: "warning" }, failure.message, advice ? element("small", {}, advice) : "");
  note.setAttribute("role", "alert");
  return note;
}

/** An element that receives the difference of one key between two revisions when it has arrived. */
export function keyDifference(request, key, since, until) {
  const target = element("div", {}, muted(texts.loading));
  request("diff", { kind: "key", text: key, since, until }).then(
    ({ differences: [found] }) => (found ? diffLines(found) : element("p", { className: "muted" }, texts.sameValue)), failureNote,
  ).then((result) => target.replaceChildren(result));
  return target;
}
