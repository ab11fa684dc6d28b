// Builds the elements of the page. Strings become text, never HTML.

export const byId = (id) => document.getElementById(id);

export function element(tag, properties = {}, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

export const code = (text) => element("code", {}, text);
/** Splits a message into text and the commands that it has in backticks. */
export const withCommands = (text = "") => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? code(part) : part));
export const muted = (text) => element("span", { className: "muted" }, text);

export function button(text, onClick, className = "") {
  const created = element("button", { type: "button", className }, text);
  created.addEventListener("click", onClick);
  return created;
}

/** A field for names, which the browser neither corrects nor suggests. */
export function nameField(properties = {}) {
  return element("input", { autocapitalize: "off", autocomplete: "off", spellcheck: false, ...properties });
}

/** Replaces the children of an element. The focus passes to the new element with the same `data-focus`. */
export function replaceKeepingFocus(parent, ...children) {
  const name = parent.contains(document.activeElement) ? document.activeElement.dataset.focus : undefined;
  parent.replaceChildren(...children);
  if (name === undefined) return;
  [...parent.querySelectorAll("[data-focus]")].find((found) => found.dataset.focus === name)?.focus({ preventScroll: true });
}

/** Names an element for `replaceKeepingFocus`. */
export function focusable(name, target) {
  target.dataset.focus = name;
  return target;
}

/** Moves the focus among the buttons of a list, if the event is a key for that. */
export function moveInList(event, buttons) {
  const at = buttons.indexOf(event.target);
  const next = { ArrowDown: at + 1, ArrowUp: at - 1, PageDown: at + 10, PageUp: at - 10, Home: 0, End: buttons.length }[event.key];
  if (next === undefined) return;
  buttons[Math.min(Math.max(next, 0), buttons.length - 1)]?.focus();
  event.preventDefault();
}
