// Requests the state of the member every few seconds, and shows it. All names become text, never HTML.

import { Chart, element } from "./charts.js";
import { KeyBrowser } from "./keys.js";
import { TEXTS } from "./texts.js";

const REFRESH_MS = 3000;
const HOUR_SECS = 3600;

const byId = (id) => document.getElementById(id);
let texts = TEXTS.en;
let state = null;
let history = [];
let lostSince = null;
let sorting = { column: "size", descending: true };

// Settings stay in the browser. The token stays in this tab.
const remember = (name, value) => {
  try { localStorage.setItem(name, value); } catch { /* Private windows may have no storage. */ }
};
const remembered = (name) => {
  try { return localStorage.getItem(name); } catch { return null; }
};
// `{name, authorization}`, where the latter is the value of the header.
let login = null;
// The `KeyBrowser` of that user.
let keys = null;

// Numbers

const number = (value, digits = 0) => value.toLocaleString(texts.tag, { maximumFractionDigits: digits });

function rate(value) {
  if (value === 0) return "0";
  return value < 0.01 ? `<${number(0.01, 2)}` : number(value, value < 10 ? 2 : value < 100 ? 1 : 0);
}

function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  let size = Math.abs(value);
  for (; size >= 1024 && unit < units.length - 1; unit += 1) size /= 1024;
  return `${value < 0 ? "−" : ""}${number(size, size < 10 && unit ? 1 : 0)} ${units[unit]}`;
}

function duration(secs) {
  if (secs === null || secs === undefined) return "–";
  if (secs < 0.001) return `${number(secs * 1e6)} µs`;
  if (secs < 1) return `${number(secs * 1e3, secs < 0.1 ? 1 : 0)} ms`;
  return `${number(secs, 1)} s`;
}

function uptime(secs) {
  const unit = secs < 3600 ? [60, "minute"] : secs < 86400 ? [3600, "hour"] : [86400, "day"];
  const count = Math.floor(secs / unit[0]);
  return new Intl.NumberFormat(texts.tag, { style: "unit", unit: unit[1], unitDisplay: "long" }).format(count);
}

// Tables

const cell = (text, className = "") => element("td", { className }, text);
const numeric = (text, className = "") => cell(text, `number ${className}`);
const code = (text) => element("code", {}, text);

/** `columns` are `[text, class, key to sort by]`. Without rows, the table has the text `empty`. */
function table(id, columns, rows, empty) {
  const target = byId(id);
  if (!target.tHead) target.append(element("thead"), element("tbody"));
  const titles = JSON.stringify([columns, texts.tag, id === "prefixes" && sorting]);
  // The head stays the same element, so that its buttons keep the focus.
  if (target.dataset.titles !== titles) {
    const focused = target.contains(document.activeElement) ? document.activeElement.dataset.key : null;
    target.dataset.titles = titles;
    target.tHead.replaceChildren(element("tr", {}, ...columns.map(heading)));
    if (focused) target.querySelector(`button[data-key="${focused}"]`)?.focus();
  }
  const nothing = element("tr", {}, element("td", { className: "empty", colSpan: columns.length }, empty ?? ""));
  target.tBodies[0].replaceChildren(...(rows.length ? rows : [nothing]));
}

function heading([text, className = "", key]) {
  const title = element("th", { className, scope: "col" });
  if (!key) {
    title.append(texts[text]);
    return title;
  }
  const button = element("button", { type: "button" }, texts[text]);
  button.dataset.key = key;
  button.addEventListener("click", () => {
    sorting = { column: key, descending: sorting.column === key ? !sorting.descending : key !== "prefix" };
    show();
  });
  if (sorting.column === key) title.setAttribute("aria-sort", sorting.descending ? "descending" : "ascending");
  title.append(button);
  return title;
}

// Sections

const memberName = (member) => member.name || member.id;

function showMembers() {
  const leader = state.member.leader;
  const reports = state.members.map((member) => member.report).filter(Boolean);
  const newest = Math.max(0, ...reports.map((report) => report.raft_index));
  const members = [...state.members].sort((a, b) => memberName(a).localeCompare(memberName(b)));
  const rows = members.map((member) => {
    const { report } = member;
    const role = member.id === leader ? "leader" : member.is_learner ? "learner" : "follower";
    const problem = !member.name ? "notStarted" : !member.is_reachable ? "unreachable" : null;
    const badge = problem
      ? element("span", { className: "badge bad" }, texts[problem])
      : element("span", { className: role === "leader" ? "badge good" : "muted" }, texts[role]);
    const name = element("td", { className: "name" }, memberName(member));
    if (member.id === state.member.id) name.append(element("span", { className: "muted" }, ` · ${texts.thisMember}`));
    const behind = report && Math.max(0, newest - report.applied_index);
    const value = (format, key, className) => numeric(report ? format(report[key]) : "–", className);
    const row = element(
      "tr", {}, name, element("td", {}, badge), numeric(report ? texts.entries(number(behind)) : "–"),
      value(bytes, "db_size"), value(duration, "sync_p99_secs", "wide"), value(bytes, "memory_bytes", "wide"),
      value(uptime, "uptime_secs", "wide"), numeric(report?.version ?? "–", "wide"),
    );
    row.dataset.member = memberName(member);
    row.dataset.role = problem ?? role;
    return row;
  });
  table("members", [
    ["member"], ["role"], ["behind", "number"], ["store", "number"], ["sync", "number wide"],
    ["memory", "number wide"], ["uptime", "number wide"], ["version", "number wide"],
  ], rows);
}

const LEVELS = { critical: "bad", warning: "warn", note: "note" };

/** Everything that needs attention, as `{level, problem, cause, cure}`. */
function findProblems() {
  const found = (state?.findings ?? []).map((finding) => (
    { level: LEVELS[finding.gravity] ?? "warn", ...finding[document.documentElement.lang] }
  ));
  if (state && !state.is_serving && !found.some(({ level }) => level === "bad")) {
    found.unshift({ level: "bad", problem: texts.notServing, cause: texts.notServingCause, cure: "" });
  }
  if (lostSince) {
    const time = new Date(lostSince).toLocaleTimeString(texts.tag);
    found.unshift({ level: "bad", problem: texts.disconnected, cause: texts.lost(time), cure: "" });
  }
  return found;
}

function showProblems() {
  const found = findProblems();
  const list = byId("problems");
  const shown = JSON.stringify(found);
  // A change is read out by screen readers, so the same problems stay as they are.
  if (list.dataset.shown !== shown) {
    list.dataset.shown = shown;
    list.hidden = !found.length;
    list.replaceChildren(...found.map(({ level, problem, cause, cure }, at) => {
      // Several members often have the same problem. Its cause and cure follow the last one.
      const isSame = (other) => other?.level === level && other.cause === cause && other.cure === cure;
      const texts = isSame(found[at + 1]) ? [] : [element("p", {}, cause), element("p", { className: "cure" }, cure)];
      const className = `problem ${level}${isSame(found[at - 1]) ? " same" : ""}`;
      return element("div", { className }, element("strong", {}, problem), ...texts);
    }));
  }
  const has = (wanted) => found.some(({ level }) => level === wanted);
  const [level, text] = lostSince ? ["bad", texts.disconnected]
    : state && !state.is_serving ? ["bad", texts.unavailable]
      : has("bad") ? ["bad", texts.degraded]
        : has("warn") ? ["warn", texts.degraded] : ["good", texts.healthy];
  const status = byId("status");
  status.className = `badge ${level}`;
  if (status.textContent !== text) status.textContent = text;
}

function showPrefixes() {
  const values = {
    prefix: (usage) => usage.prefix, keys: (usage) => usage.keys, size: (usage) => usage.bytes,
    growth: (usage) => usage.growth_bytes_per_hour ?? 0, writes: (usage) => usage.writes_per_sec,
    reads: (usage) => usage.reads_per_sec, watchers: (usage) => usage.watchers,
  };
  const value = values[sorting.column];
  const direction = sorting.descending ? -1 : 1;
  const usages = [...(state.prefixes ?? [])];
  usages.sort((a, b) => direction * (value(a) < value(b) ? -1 : value(a) > value(b) ? 1 : 0));
  const largest = Math.max(1, ...usages.map((usage) => usage.bytes));
  const rows = usages.map((usage) => {
    const fill = element("div");
    fill.style.width = `${(usage.bytes / largest) * 100}%`;
    const name = usage.prefix ? code(usage.prefix) : element("span", { className: "muted" }, texts.noDirectory);
    const growth = usage.growth_bytes_per_hour;
    return element(
      "tr", {}, element("td", { className: "name" }, name, element("div", { className: "bar" }, fill)),
      numeric(bytes(usage.bytes)), numeric(number(usage.keys), "wide"),
      numeric(growth === undefined ? "–" : `${growth > 0 ? "+" : ""}${bytes(growth)}`),
      numeric(rate(usage.writes_per_sec), "wide"), numeric(rate(usage.reads_per_sec), "wide"),
      numeric(number(usage.watchers), "wide"),
    );
  });
  table("prefixes", [
    ["prefix", "", "prefix"], ["size", "number", "size"], ["keys", "number wide", "keys"], ["growth", "number", "growth"],
    ["writes", "number wide", "writes"], ["reads", "number wide", "reads"], ["watchers", "number wide", "watchers"],
  ], rows, texts.noPrefixes);
}

function showRequests() {
  const rows = state.requests.map((request) => element(
    "tr", {}, cell(request.method), numeric(rate(request.per_sec)), numeric(duration(request.p50_secs)),
    numeric(duration(request.p99_secs)), numeric(rate(request.errors_per_sec)),
  ));
  table("requests", [
    ["method"], ["perSec", "number"], ["median", "number"], ["p99", "number"], ["errors", "number"],
  ], rows, texts.noRequests);
}

const origin = (caller) => [
  cell(caller.user || texts.anonymous, "name"), cell(caller.address || texts.local),
];

function showCallers() {
  const rows = (state.callers ?? []).map((caller) => element(
    "tr", {}, ...origin(caller), numeric(rate(caller.per_sec)), numeric(`${bytes(caller.bytes_per_sec)}/s`),
  ));
  table("callers", [["user"], ["address"], ["perSec", "number"], ["traffic", "number"]], rows, texts.noCallers);
}

function showSlow() {
  const rows = (state.slow ?? []).map((request) => element(
    "tr", {}, numeric(duration(request.took_secs)), cell(request.method),
    element("td", { className: "name" }, code(request.key)),
    cell(new Date(request.time).toLocaleTimeString(texts.tag)), ...origin(request),
  ));
  table("slow", [["took", "number"], ["method"], ["key"], ["time"], ["user"], ["address"]], rows, texts.noSlow);
}

const charts = [
  new Chart({
    title: "requestsPerSec", format: rate,
    series: [{ key: "requests_per_sec", name: "all", style: "first" }, { key: "errors_per_sec", name: "failed", style: "second" }],
  }),
  new Chart({
    title: "latency", format: duration,
    series: [{ key: "read_p99_secs", name: "reading", style: "first" }, { key: "write_p99_secs", name: "writing", style: "second" }],
  }),
  new Chart({ title: "syncTime", format: duration, series: [{ key: "sync_p99_secs", name: "syncing", style: "first" }] }),
  new Chart({
    title: "storeSize", format: bytes, base: 1024,
    series: [{ key: "db_size", name: "onDisk", style: "first" }, { key: "db_size_in_use", name: "inUse", style: "second" }],
  }),
];
byId("charts").append(...charts.map((chart) => chart.figure));

// The texts that say why details are hidden. For the first reasons, no login helps.
const CLOSED = { needs_certificate: "needsCertificate", needs_local_caller: "needsLocalCaller", unknown_host: "unknownHost" };
const DETAILS = { ...CLOSED, needs_login: "needsLogin", needs_root: "needsRoot" };

// Keys

async function requestAs({ authorization }, path, query, options = {}) {
  const headers = { authorization };
  const response = await fetch(`${path}?${new URLSearchParams(query)}`, { ...options, headers });
  const answer = await response.text();
  if (response.ok) return JSON.parse(answer);
  const isJson = response.headers.get("content-type") === "application/json";
  throw new Error(isJson ? JSON.parse(answer).message : answer);
}

/** Asks whether to change something. The question has to be answered first. `action` is the text of the button. */
function confirmChange(question, action) {
  const dialog = byId("confirm-dialog");
  byId("confirm-action").textContent = action;
  byId("confirm-question").textContent = question;
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true });
  });
}

const isKeysView = () => location.hash === "#keys";

function showView() {
  byId("overview-view").hidden = isKeysView();
  byId("keys-view").hidden = !isKeysView();
  for (const link of document.querySelectorAll(".views a")) {
    if ((link.hash === "#keys") === isKeysView()) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  showKeys();
}
window.addEventListener("hashchange", showView);

function showKeys() {
  byId("keys-browser").hidden = !login;
  byId("keys-note").hidden = Boolean(login);
  const reason = CLOSED[state?.details] ?? (state?.is_auth_enabled === false ? "keysNeedAuth" : "keysNeedLogin");
  byId("keys-note").textContent = texts[reason];
  keys?.allowWrites(Boolean(state?.can_write));
}

function show() {
  showProblems();
  if (!state) return;
  const name = state.member.name || state.member.id;
  byId("member").textContent = name;
  document.title = `${byId("status").textContent} · ${name} · Keelson`;
  showMembers();
  charts.forEach((chart) => chart.update(history, texts));
  showRequests();
  const reason = DETAILS[state.details];
  for (const note of document.querySelectorAll(".hidden-details")) {
    note.hidden = !reason;
    note.textContent = reason ? texts[reason] : "";
    note.nextElementSibling.hidden = Boolean(reason);
  }
  showPrefixes();
  showCallers();
  showSlow();
  showKeys();
  byId("login").hidden = !state.is_auth_enabled || state.details in CLOSED;
  byId("login").textContent = login ? `${texts.logout} (${login.name})` : texts.login;
  byId("footer").textContent = texts.footer(state.cluster_id, state.member.version);
}

// Requests

async function refresh() {
  const user = login;
  const headers = user ? { authorization: user.authorization } : {};
  const since = history.at(-1)?.time ?? 0;
  try {
    const response = await fetch(`state?since=${since}`, { headers, signal: AbortSignal.timeout(10_000) });
    const answer = await response.json();
    // The user has changed meanwhile, and another request is on its way.
    if (login !== user) return;
    if (response.status === 401 && user) {
      // The token has expired.
      setLogin(null);
      return refresh();
    }
    if (!response.ok) throw new Error(response.statusText);
    state = answer;
    const isNew = (point) => point.time > (history.at(-1)?.time ?? 0);
    history = [...history, ...state.history.filter(isNew)].filter((point) => point.time > state.time - HOUR_SECS);
    lostSince = null;
  } catch {
    lostSince ??= Date.now();
  }
  show();
}

let timer = null;
async function keepRefreshing() {
  clearTimeout(timer);
  if (document.hidden) return;
  await refresh();
  if (hasLeader()) {
    await replacePassword();
    if (isKeysView()) await keys?.refresh();
  }
  clearTimeout(timer);
  timer = setTimeout(keepRefreshing, REFRESH_MS);
}
document.addEventListener("visibilitychange", keepRefreshing);

// Login

const encode = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

const hasLeader = () => Boolean(state?.member.leader);

/** Changes the user, and removes from the page everything that the last one was shown. */
function setLogin(user) {
  login = user;
  keys = null;
  byId("keys-browser").replaceChildren();
  byId("confirm-dialog").close();
  byId("confirm-question").textContent = "";
  byId("login-form").reset();
  if (user) {
    keys = new KeyBrowser(byId("keys-browser"), (...request) => requestAs(user, ...request), confirmChange);
    keys.setTexts(texts);
    keys.load(null);
  } else {
    state = { ...state, details: "needs_login", findings: [], prefixes: [], callers: [], slow: [] };
  }
  show();
}

/**
 * Checks a header with name and password, and returns the header for further requests. A token needs a quorum. Without
 * one, the password itself is used, because that is when operators need the details most.
 */
async function authenticate(authorization) {
  const headers = { authorization };
  const response = await (hasLeader() ? fetch("login", { method: "POST", headers }) : fetch("state", { headers }));
  const result = await response.json().catch(() => ({ message: response.statusText }));
  if (!response.ok) throw new Error(response.status === 401 ? texts.wrongLogin : texts.loginFailed(result.message));
  return result.token ?? authorization;
}

/** Exchanges the password for a token, if the user has logged in without a quorum. */
async function replacePassword() {
  const user = login;
  if (!user?.authorization.startsWith("Basic ")) return;
  const authorization = await authenticate(user.authorization).catch(() => null);
  if (authorization && login === user) setLogin({ ...user, authorization });
}

byId("login").addEventListener("click", () => {
  if (login) {
    setLogin(null);
    keepRefreshing();
    return;
  }
  byId("login-error").hidden = true;
  // Browsers treat connections to the machine itself as secure, too.
  byId("login-warning").hidden = window.isSecureContext;
  byId("login-dialog").showModal();
});
byId("login-cancel").addEventListener("click", () => byId("login-dialog").close());
byId("login-form").addEventListener("submit", async (event) => {
  event.preventDefault();
  const [name, password] = [byId("login-name").value, byId("login-password").value];
  const error = byId("login-error");
  try {
    setLogin({ name, authorization: await authenticate(`Basic ${encode(`${name}:${password}`)}`) });
    byId("login-dialog").close();
    keepRefreshing();
  } catch (failure) {
    error.textContent = failure.message;
    error.hidden = false;
  }
});

// Language and colours

function setLanguage(language) {
  texts = TEXTS[language];
  document.documentElement.lang = language;
  for (const target of document.querySelectorAll("[data-text]")) target.textContent = texts[target.dataset.text];
  byId("language").textContent = texts.other;
  keys?.setTexts(texts);
  setTheme(document.documentElement.dataset.theme);
  show();
}

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  byId("theme").textContent = theme === "dark" ? texts.light : texts.dark;
}

const isChinese = (tag) => /^zh\b/i.test(tag);
byId("language").addEventListener("click", () => {
  const language = document.documentElement.lang === "en" ? "zh-Hant" : "en";
  remember("language", language);
  setLanguage(language);
});
byId("theme").addEventListener("click", () => {
  const theme = document.documentElement.dataset.theme === "dark" ? "light" : "dark";
  remember("theme", theme);
  setTheme(theme);
});
const darkMode = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (darkMode.matches ? "dark" : "light");
darkMode.addEventListener("change", () => remembered("theme") || setTheme(systemTheme()));
document.documentElement.dataset.theme = remembered("theme") ?? systemTheme();
showView();
setLanguage(remembered("language") ?? (isChinese(navigator.language) ? "zh-Hant" : "en"));
keepRefreshing();
