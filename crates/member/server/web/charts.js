// Line charts of the last hour. The values under the pointer, or the newest ones, are in the legend.

const SVG = "http://www.w3.org/2000/svg";
const HOUR_SECS = 3600;
// A younger server has no hour yet, and its chart begins with its first point.
const SHORTEST_SECS = 60;

/** An element with properties, data and children. Strings become text, never HTML. */
export function element(tag, properties = {}, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

function shape(tag, attributes) {
  const created = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) created.setAttribute(name, value);
  return created;
}

/** A round number that is not below `value`: a few times a power of ten, or of 1024 for bytes. */
function niceMaximum(value, base) {
  if (!(value > 0)) return 1;
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  const steps = base === 10 ? [1, 1.5, 2, 3, 4, 5, 6, 8, 10]
    : [1, 1.5, 2, 3, 4, 6, 8, 12, 16, 24, 32, 48, 64, 96, 128, 192, 256, 384, 512, 768, 1024];
  return unit * steps.find((step) => step * unit >= value * 0.9999);
}

export class Chart {
  /** `series` are `{key, style}`, and `format` turns a value into text. */
  constructor({ title, series, format, base = 10 }) {
    Object.assign(this, { title, series, format, base, points: [], cursor: null });
    this.name = element("strong");
    this.legends = series.map((line) => element("span", { className: `legend ${line.style}` }));
    this.time = element("span", { className: "time" });
    this.svg = shape("svg", { viewBox: "0 0 1000 100", preserveAspectRatio: "none", "aria-hidden": "true" });
    this.scale = element("span", { className: "scale" });
    this.line = element("div", { className: "cursor", hidden: true });
    this.plot = element("div", { className: "plot", tabIndex: 0 }, this.svg, this.scale, this.line);
    this.plot.setAttribute("role", "img");
    this.begin = element("span");
    this.end = element("span");
    this.figure = element(
      "figure", {},
      element("figcaption", {}, this.name, ...this.legends, this.time),
      this.plot,
      element("div", { className: "axis" }, this.begin, this.end),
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

  /** Shows new points, with the texts of the current language. */
  update(points, texts) {
    this.points = points;
    this.texts = texts;
    this.until = points.at(-1)?.time ?? Date.now() / 1000;
    const first = points[0]?.time ?? this.until;
    this.from = this.until - Math.min(HOUR_SECS, Math.max(SHORTEST_SECS, this.until - first));
    const values = points.flatMap((point) => this.series.map((line) => point[line.key] ?? 0));
    this.top = niceMaximum(Math.max(0, ...values), this.base);
    this.name.textContent = texts[this.title];
    this.scale.textContent = this.format(this.top);
    const minutes = Math.max(1, Math.round((this.until - this.from) / 60));
    this.begin.textContent = texts.minutesAgo(minutes);
    this.end.textContent = texts.now;
    this.draw();
    this.describe();
  }

  draw() {
    const x = (point) => ((point.time - this.from) / (this.until - this.from)) * 1000;
    const y = (value) => 100 - (value / this.top) * 100;
    const shapes = [0, 50, 100].map((at) => shape("line", { x1: 0, x2: 1000, y1: at, y2: at }));
    for (const line of this.series) {
      // A missing value interrupts the line.
      const parts = [[]];
      for (const point of this.points) {
        if (point[line.key] === null) parts.push([]);
        else parts.at(-1).push(`${x(point).toFixed(1)} ${y(point[line.key]).toFixed(2)}`);
      }
      const drawn = parts.filter((part) => part.length);
      const path = drawn.map((part) => `M${part.join("L")}${part.length === 1 ? "h1" : ""}`).join("");
      const areas = drawn.map((part) => {
        const [left, right] = [part[0], part.at(-1)].map((position) => position.split(" ")[0]);
        return `M${left} 100L${part.join("L")}L${right} 100Z`;
      });
      shapes.push(shape("path", { class: `area ${line.style}`, d: areas.join("") }));
      shapes.push(shape("path", { class: line.style, d: path }));
    }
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
    if (!this.line.hidden) {
      this.line.style.left = `${((point.time - this.from) / (this.until - this.from)) * 100}%`;
    }
    this.time.textContent = this.line.hidden ? "" : new Date(point.time * 1000).toLocaleTimeString(this.texts.tag);
    const values = this.series.map((line, at) => {
      const value = point?.[line.key] ?? null;
      const shown = value === null ? "–" : this.format(value);
      this.legends[at].replaceChildren(`${this.texts[line.name]} `, element("b", {}, shown));
      return `${this.texts[line.name]} ${shown}`;
    });
    this.plot.setAttribute("aria-label", `${this.texts[this.title]}: ${values.join(", ")}`);
  }
}
