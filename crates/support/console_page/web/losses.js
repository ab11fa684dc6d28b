// The list of deleted keys that are still missing. Each row names the keys that etcdctl keeps for it.

import { link } from "./address.js";
import { authorText, timeText } from "./differences.js";
import { button, code, element, focusable } from "./elements.js";
import { encode, nameText, toBytes } from "./format.js";
import { texts } from "./texts.js";

/** The number of rows at first. Each request for more multiplies it. */
export const LOSS_ROWS = 8;

function row(loss, undo) {
  const selection = { kind: loss.kind, text: toBytes(loss.text) };
  const [first, last] = loss.revisions;
  // For a namespace, etcdctl finds the moment and the objects, and asks if there are several moments.
  const wish = loss.kind === "namespace" ? { selection } : { loss: loss.id };
  const name = loss.object ? nameText(encode(loss.object)) : code(nameText(selection.text) || texts.top);
  const facts = [loss.count ? texts.keyCount(loss.count) : texts.withObjects, authorText(loss), loss.time && timeText(loss, true)];
  const href = link("history", { ...selection, since: String(first - 1), until: String(last), only: "deletions" });
  const change = focusable(`change ${loss.id}`, element("a", { href }, texts.revision(first === last ? first : `${first}–${last}`)));
  return element(
    "li", { className: "row" }, element("span", { className: "kind bad" }, texts.selections[loss.kind]),
    element("span", { className: "label" }, name, element("small", {}, `${facts.filter(Boolean).join(" · ")} · `, change)),
    focusable(loss.id, button(texts.bringBack, () => undo.plan(wish))),
  );
}

/** `linkTo(rows)` is the address of the same view with that many rows. */
export function renderLosses({ losses, count, running, is_partial: isPartial }, undo, linkTo) {
  if (running) return [element("p", { className: "above" }, texts.undoIsRunning, button(texts.showProgress, () => undo.follow(running)))];
  if (!count) return [];
  const items = losses.map((loss) => row(loss, undo));
  if (count > items.length) {
    const more = element("a", { href: linkTo(String(items.length * LOSS_ROWS)) }, texts.andMore(count - items.length));
    items.push(element("li", {}, focusable("more", more)));
  }
  return [
    element("h3", {}, texts.recentlyDeleted), isPartial && element("p", { className: "warning" }, texts.partialLosses),
    element("ul", { className: "steps losses" }, ...items),
  ];
}
