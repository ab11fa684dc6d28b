// Shows how keys differ between two moments. Keys and values become text, never HTML.

import { button, code, element, muted } from "./elements.js";
import { failureNote } from "./failures.js";
import { encode, fullMoment, moment, nameText, toBase64, toBytes } from "./format.js";
import { indented, isJson } from "./json-text.js";
import { changedLines } from "./sequences.js";
import { texts } from "./texts.js";

const LEVELS = { added: "good", changed: "warn", deleted: "bad", create: "good", update: "warn", delete: "bad" };
const LINE_CLASSES = { "+": "good", "-": "bad", "@": "muted", "\\": "muted", "…": "muted" };
/** Of a longer line, only the part that differs is shown, with `CONTEXT_CHARACTERS` on each side. */
const LONG_LINE_CHARACTERS = 200;
const CONTEXT_CHARACTERS = 40;
/** A line that is still longer is cut. */
const LINE_CHARACTERS_MAX = 2000;

/** The time of a change, or the times between which it was made. `isFull` adds the date and the age. */
export function timeText({ time, isRecent }, isFull = false) {
  if (!time) return isRecent ? texts.justNow : texts.unknownTime;
  if (time[0] === time[1]) return (isFull ? fullMoment : moment)(time[0]);
  return `${moment(time[0])} – ${moment(time[1])}`;
}

/** Returns who made a change, or an empty text if the cluster shows no names to this user. */
export function authorText({ author }) {
  if (!author) return "";
  const user = author.user && nameText(toBytes(author.user));
  if (author.lease_ended) return user ? texts.leaseEndedBy(user) : texts.leaseEnded;
  return user ? texts.by(user) : texts.unknownAuthor;
}

/** A selection is `{kind, text}`, where the latter is bytes. */
export const selectionQuery = ({ kind, text }) => ({ kind, text: toBase64(text) });

/** `kind` is that of a change, or the action of an undo. */
export const kindBadge = (kind) => element("span", { className: `kind ${LEVELS[kind] ?? "note"}` }, texts.kinds[kind]);

/** A key, below kind and name of its object if it has one of Kubernetes. */
export function keyLabel({ key, object }) {
  const name = code(nameText(toBytes(key)));
  return element("span", { className: "label" }, ...(object ? [nameText(encode(object)), element("small", {}, name)] : [name]));
}

/** Returns `line` without most of what it has in common with `other`. Both begin with their marks. */
function withoutCommon(line, other) {
  const shorter = Math.min(line.length, other.length);
  let head = 1;
  while (head < shorter && line[head] === other[head]) head += 1;
  let tail = 0;
  while (head + tail < shorter && line.at(-1 - tail) === other.at(-1 - tail)) tail += 1;
  const [start, end] = [Math.max(head - CONTEXT_CHARACTERS, 1), line.length - Math.max(tail - CONTEXT_CHARACTERS, 0)];
  return `${line[0]}${start > 1 ? "…" : ""}${line.slice(start, end)}${end < line.length ? "…" : ""}`;
}

/** Shortens long lines. A removed line is compared with the added line at the same place in the run that follows. */
function shortened(lines) {
  const partners = new Map();
  const marks = lines.map((line) => line[0] ?? " ").join("");
  for (const { index, 1: removed, 2: between, 3: added } of marks.matchAll(/(-+)(\\?)(\++)/g)) {
    for (let at = 0; at < Math.min(removed.length, added.length); at += 1) {
      const [old, now] = [index + at, index + removed.length + between.length + at];
      partners.set(old, lines[now]).set(now, lines[old]);
    }
  }
  return lines.map((line, at) => {
    const text = line.length > LONG_LINE_CHARACTERS && partners.has(at) ? withoutCommon(line, partners.get(at)) : line;
    const limit = line[0] === " " ? LONG_LINE_CHARACTERS : LINE_CHARACTERS_MAX;
    return text.length > limit ? `${text.slice(0, limit)}…` : text;
  });
}

/** `reveal` returns the same difference with the data of a Secret. */
export function diffLines({ kind, lines, more_lines: more, is_masked: isMasked }, reveal) {
  if (!lines.length) return element("p", { className: "muted" }, kind === "changed" ? texts.onlyLease : texts.emptyValue);
  const rows = shortened(lines).map((line) => element("span", { className: LINE_CLASSES[line[0]] ?? "" }, line));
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
