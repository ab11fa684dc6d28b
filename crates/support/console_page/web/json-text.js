// Indents JSON for reading and editing, and takes that indentation out of an edited text again.

import { origins } from "./sequences.js";

/** Deeper levels of JSON are not indented further, so that the text does not grow with the square of their number. */
const INDENT_LEVELS_MAX = 32;

/** Indents valid JSON. Only white space changes: parsing would round numbers, and drop or reorder members. */
export function indented(json) {
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}`;
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") {
      depth += 1;
      return token + newLine();
    }
    if (token === "}" || token === "]") {
      depth -= 1;
      return newLine() + token;
    }
    if (token === ",") return token + newLine();
    if (token === ":") return ": ";
    return token.startsWith('"') ? token : token.replace(/\s/g, "");
  });
}

/** Whether a text begins like an object or an array. */
export const looksLikeJson = (text) => /^[ \t\r\n]*[{[]/.test(text);

/** The parser's message, or `null` if the text is valid JSON. */
export function jsonError(text) {
  try {
    JSON.parse(text);
    return null;
  } catch (failure) {
    return failure.message;
  }
}

export const isJson = (text) => looksLikeJson(text) && !jsonError(text);

/** Matches all but white space, also in invalid JSON. A string without its last quote ends with its line. */
const TOKEN = /"[^"\\\n]*(?:\\.[^"\\\n]*)*"?|[{}[\],:]|[^ \t\r\n{}[\],:"]+/g;
const VALUE = "v";

/** `gaps[at]` is the white space before `tokens[at]`, and `kindOfGap(at)` names the kinds of the tokens on both sides. */
function split(text) {
  const tokens = text.match(TOKEN) ?? [];
  const kind = (token = "") => ("{}[],:".includes(token) ? token : VALUE);
  return { tokens, gaps: text.split(TOKEN), kindOfGap: (at) => kind(tokens[at - 1]) + kind(tokens[at]) };
}

/**
 * Returns `edited`, which began as `indented(stored)`, with the white space of `stored`. Unchanged tokens
 * keep their original spacing, and new tokens get the spacing of similar ones.
 */
export function withStoredSpacing(stored, edited) {
  if (!looksLikeJson(edited)) return edited;
  const [old, now] = [split(stored), split(edited)];
  const origin = origins(old.tokens, now.tokens);

  const usual = new Map();
  for (let at = old.tokens.length - 1; at > 0; at -= 1) usual.set(old.kindOfGap(at), old.gaps[at]);
  const afterSeparator = [...usual].find(([kind]) => /^[,:]/.test(kind))?.[1] ?? "";

  const gapBefore = (at) => {
    if (!at) return old.gaps[0];
    const kind = now.kindOfGap(at);
    // This is not JSON, and the space may separate words.
    if (kind === VALUE + VALUE) return now.gaps[at];
    const own = [origin[at - 1] + 1, origin[at]].find((place) => place > 0 && old.kindOfGap(place) === kind);
    if (own) return old.gaps[own];
    return usual.get(kind) ?? (/^[,:]/.test(kind) ? afterSeparator : "");
  };
  return now.tokens.map((token, at) => gapBefore(at) + token).join("") + old.gaps.at(-1);
}
