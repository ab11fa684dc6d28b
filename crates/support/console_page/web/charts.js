// Line charts of the last hour, with marks for events. The values under the pointer, or the newest ones, are in the legend.

import { element } from "./elements.js";
import { clock } from "./format.js";
import { texts } from "./texts.js";

const SVG = "http://www.w3.org/2000/svg";
const HOUR_SECS = 3600;
// A younger server has no hour yet, and its chart begins with its first point.
const SHORTEST_SECS = 60;
const POINT_SECS = 6;
/** The distances between labels of the time axis, of which the first that needs few enough labels is used. */
const TICK_SECS = [15, 30, 60, 120, 300, 600, 900];
const TICKS_MAX = 5;
/** An event belongs to the cursor up to this share of the chart's width. */
const EVENT_REACH = 0.012;

function shape(tag, attributes) {
  const created = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  return created;
}

/** A round number that is not below `value`: a few times a power of ten. */
function niceMaximum(value) {
  if (!(value > 0)) return 1;
  const unit = 10 ** Math.floor(Math.log10(value));
  const steps = [1, 1.5, 2, 3, 4, 5, 6, 8, 10];
  return unit * steps.find((step) => step * unit >= value * 0.9999);
}

export class Chart {
  /** `series` are `{key, style}`, and `format` turns a value into text. */
  constructor({ title, series, format, showsPeak = true }) {
    Object.assign(this, { title, series, format, showsPeak, events: [], points: [], cursor: null });
    this.name = element("strong");
    this.legends = series.map((line) => element("span", { className: `legend ${line.style}` }));
    this.time = element("span", { className: "time" });
    this.svg = shape("svg", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", "aria-hidden": "true" });
    this.scale = element("div", { className: "scale" });
    this.marks = element("div", { className: "marks" });
    this.line = element("div", { className: "cursor", hidden: true });
    this.plot = element("div", { className: "plot", tabIndex: 0 }, this.svg, this.scale, this.marks, this.line);
    this.plot.setAttribute("role", "img");
    this.axis = element("div", { className: "axis" });
    this.figure = element(
      "figure", {},
      element("figcaption", {}, this.name, ...this.legends, this.time),
      this.plot,
      this.axis,
    );
    this.plot.addEventListener("pointermove", (event) => {
      const box = this.plot.getBoundingClientRect();
      this.moveTo(this.from + ((event.clientX - box.left) / box.width) * (this.until - this.from));
    });
    for (const leave of ["pointerleave", "blur"]) this.plot.addEventListener(leave, () => this.moveTo(null));
    this.plot.addEventListener("keydown", (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (!step || !this.points.length) return;
      event.preventDefault();
      const at = this.cursor === null ? this.points.length - 1 : this.points.indexOf(this.selected());
      this.moveTo(this.points[Math.min(Math.max(at + step, 0), this.points.length - 1)].time);
    });
  }

  /** Shows new points, and events as `{time, level, text}`. */
  update(points, events) {
    this.points = points;
    this.until = Math.max(points.at(-1)?.time ?? 0, events.at(-1)?.time ?? 0) || Date.now() / 1000;
    const first = points[0]?.time ?? this.until;
    this.from = this.until - Math.min(HOUR_SECS, Math.max(SHORTEST_SECS, this.until - first));
    const values = points.flatMap((point) => this.series.map((line) => point[line.key] ?? 0));
    this.top = niceMaximum(Math.max(0, ...values));
    this.name.textContent = texts[this.title];
    this.events = events.filter((event) => event.time >= this.from);
    const levels = values.some(Boolean) ? [this.format(this.top), this.format(this.top / 2), "0"] : ["", "", "0"];
    this.scale.replaceChildren(...levels.map((level) => element("span", {}, level)));
    this.axis.replaceChildren(...this.ticks().map((time) => (
      this.at(time, element("span", {}, clock(time, this.until - this.from > 150 ? "short" : "medium")))
    )));
    this.marks.replaceChildren(...this.events.map(({ time, level, text }) => (
      this.at(time, element("span", { className: `mark ${level}`, title: `${clock(time)} ${text}` }))
    )));
    this.draw();
    this.describe();
  }

  /** Moves an element to a time. */
  at(time, target) {
    target.style.left = `${((time - this.from) / (this.until - this.from)) * 100}%`;
    return target;
  }

  /** Round times. Labels at the very end would not fit. */
  ticks() {
    const span = this.until - this.from;
    const step = TICK_SECS.find((secs) => span / secs <= TICKS_MAX) ?? TICK_SECS.at(-1);
    const ticks = [];
    for (let time = Math.ceil(this.from / step) * step; time <= this.until - span * 0.05; time += step) ticks.push(time);
    return ticks;
  }

  /** The highest value of all lines, as `{point, line, value}`. */
  peak() {
    const all = this.points.flatMap((point) => this.series.map((line) => ({ point, line, value: point[line.key] ?? 0 })));
    const highest = all.reduce((best, found) => (found.value >= best.value ? found : best), { value: 0 });
    return this.showsPeak && highest.value > 0 ? highest : null;
  }

  draw() {
    const x = (point) => ((point.time - this.from) / (this.until - this.from)) * 1000;
    const y = (value) => 100 - (value / this.top) * 100;
    const shapes = [0, 50, 100].map((at) => shape("line", { x1: 0, x2: 1000, y1: at, y2: at }));
    shapes.push(...this.ticks().map((time) => shape("line", { x1: x({ time }), x2: x({ time }), y1: 0, y2: 100 })));
    for (const line of this.series) {
      // A missing value interrupts the line.
      const parts = [[]];
      for (const point of this.points) {
        if (point[line.key] === null) parts.push([]);
        else parts.at(-1).push(`${x(point).toFixed(1)} ${y(point[line.key]).toFixed(2)}`);
      }
      const drawn = parts.filter((part) => part.length);
      const path = drawn.map((part) => `M${part.join("L")}`).join("");
      const areas = drawn.map((part) => {
        const [left, right] = [part[0], part.at(-1)].map((position) => position.split(" ")[0]);
        return `M${left} 100L${part.join("L")}L${right} 100Z`;
      });
      shapes.push(shape("path", { class: `area ${line.style}`, d: areas.join("") }));
      shapes.push(shape("path", { class: line.style, d: path }));
      // A point without neighbours has no line.
      const dots = drawn.filter((part) => part.length === 1).map(([position]) => `M${position}h0`);
      shapes.push(shape("path", { class: `dots ${line.style}`, d: dots.join("") }));
    }
    const peak = this.peak();
    if (peak) shapes.push(shape("path", { class: `dots peak ${peak.line.style}`, d: `M${x(peak.point)} ${y(peak.value)}h0` }));
    this.svg.replaceChildren(...shapes);
  }

  /** The point next to the cursor, or the newest one. */
  selected() {
    if (this.cursor === null) return this.points.at(-1);
    const distance = (point) => Math.abs(point.time - this.cursor);
    return this.points.reduce((best, point) => (distance(point) < distance(best) ? point : best), this.points[0]);
  }

  moveTo(time) {
    this.cursor = time;
    this.describe();
  }

  describe() {
    const point = this.selected();
    this.line.hidden = this.cursor === null || !point;
    const peak = this.peak();
    if (this.line.hidden) {
      this.time.textContent = peak ? texts.peak(this.format(peak.value), clock(peak.point.time)) : "";
    } else {
      this.at(point.time, this.line);
      const reach = Math.max(POINT_SECS / 2, (this.until - this.from) * EVENT_REACH);
      const near = this.events.filter((event) => Math.abs(event.time - this.cursor) <= reach);
      this.time.textContent = [clock(point.time), ...near.map((event) => event.text)].join(" · ");
    }
    const values = this.series.map((line, at) => {
      const value = point?.[line.key] ?? null;
      const shown = value === null ? "–" : this.format(value);
      this.legends[at].replaceChildren(`${texts[line.name]} `, element("b", {}, shown));
      return `${texts[line.name]} ${shown}`;
    });
    this.plot.setAttribute("aria-label", `${texts[this.title]}: ${[...values, this.time.textContent].join(", ")}`);
  }
}
