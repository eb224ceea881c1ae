import { useView } from "./api.js";
import { Card, Empty, html } from "./components.js";
import * as format from "./format.js";

const { useEffect, useRef } = preactHooks;

const HEIGHT = 130;
const MIN_SPAN_SECONDS = 60;
// Seconds between the labels of the time axis. uPlot's own steps jump from 1 minute to 5 minutes,
// which leaves a chart of 6 minutes with a single label.
const TIME_STEPS = [10, 15, 20, 30, 60, 120, 180, 300, 600, 900, 1800, 3600, 7200, 14400, 43200, 86400];

// color resolves a variable of style.css for the current theme, which a canvas cannot do itself.
function color(name) {
  const probe = document.body.appendChild(document.createElement("i"));
  probe.style.color = `var(--${name})`;
  const value = getComputedStyle(probe).color;
  probe.remove();
  return value;
}

// drawMarks draws a dashed line for each mark of the form { time, label }. The newest marks get their
// labels first, and a label that would cover another one is left out.
function drawMarks({ ctx, bbox, valToPos }, marks, { stroke, font }) {
  const px = devicePixelRatio;
  ctx.save();
  Object.assign(ctx, { strokeStyle: stroke, fillStyle: stroke, lineWidth: px, textAlign: "left", textBaseline: "top" });
  ctx.font = font.replace(/\d+/, (size) => size * px);
  ctx.setLineDash([3 * px, 3 * px]);
  const edge = ctx.canvas.width - 12 * px;
  let free = edge; // labels must end before this position
  for (const { time, label } of marks.toReversed()) {
    const x = valToPos(time, "x", true);
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();

    const { width } = ctx.measureText(label);
    const right = Math.min(x + width / 2, edge);
    if (right > free) continue;
    ctx.fillText(label, right - width, 0);
    free = right - width - 8 * px;
  }
  ctx.restore();
}

// concurrencyMarks returns a mark for each change of the fetch concurrency.
const concurrencyMarks = ({ times, values }) =>
  values.flatMap((n, i) => (n && values[i - 1] && n !== values[i - 1]
    ? [{ time: times[i], label: `concurrency ${values[i - 1]} → ${n}` }]
    : []));

function createPlot(element, lines, formatValue, marks) {
  const clock = (seconds) => new Date(seconds * 1000).toISOString().slice(11, 19);
  const timeLabels = (_, ticks) => ticks.map((t) => clock(t).slice(0, ticks.some((u) => u % 60) ? 8 : 5));
  const axis = {
    stroke: color("muted"),
    font: `11px ${getComputedStyle(element).fontFamily}`,
    grid: { stroke: color("border"), width: 1 },
    ticks: { show: false },
  };
  const options = {
    width: element.clientWidth,
    height: HEIGHT,
    padding: [14, 28, 0, 0],
    hooks: { draw: [(plot) => drawMarks(plot, marks.current, axis)] },
    cursor: { y: false, drag: { x: false } },
    scales: {
      x: { time: false, range: (_, min, max) => [Math.min(min, max - MIN_SPAN_SECONDS), max] },
      y: { range: (_, min, max) => [0, Math.max(1, max * 1.15)] },
    },
    axes: [
      { ...axis, space: 64, size: 28, grid: { show: false }, incrs: TIME_STEPS, values: timeLabels },
      { ...axis, space: 22, size: 76, values: (_, ticks) => ticks.map(formatValue) },
    ],
    series: [
      { label: " ", value: (_, seconds) => (seconds == null ? "" : `${clock(seconds)} UTC`) },
      ...lines.map((line) => ({
        label: line.label,
        stroke: color(line.color),
        fill: color(line.color).replace(")", ", 0.08)"),
        width: 1.75,
        points: { show: false },
        value: (_, value) => (value == null ? "" : formatValue(value)),
      })),
    ],
  };
  return new uPlot(options, undefined, element);
}

// Chart draws lines of the form { label, color, times, values }.
function Chart({ title, lines, formatValue, marks = [], theme }) {
  const element = useRef();
  const plot = useRef();
  const latestMarks = useRef();
  latestMarks.current = marks;
  useEffect(() => {
    const p = (plot.current = createPlot(element.current, lines, formatValue, latestMarks));
    const resize = new ResizeObserver(([e]) => p.setSize({ width: Math.floor(e.contentRect.width), height: HEIGHT }));
    resize.observe(element.current);
    return () => {
      resize.disconnect();
      p.destroy();
    };
  }, [theme, lines.map((line) => line.label).join()]);
  useEffect(() => plot.current.setData(uPlot.join(lines.map((line) => [line.times, line.values]))));
  const latest = lines
    .map((line) => `${line.label} ${formatValue(line.values.at(-1))}`)
    .concat(marks.map((mark) => mark.label))
    .join(", ");
  return html`<div class="chart" ref=${element} role="img" aria-label="${title}: ${latest}"></div>`;
}

// Charts shows the history of a queue. Without `queue`, it shows the history of all the tenant's
// queues.
export function Charts({ queue, tenant, theme }) {
  const { data, error } = useView("history", { queue, tenant });
  const card = (id, title, lines, formatValue, otherwise, marks) => html`
    <${Card} id=${id} title=${title}>
      ${!error && lines.some((line) => line.values.filter((value) => value !== null).length > 1)
        ? html`<${Chart} ...${{ title, lines, formatValue, marks, theme }} />`
        : html`<div class="chart"><${Empty}>${error ? format.sentence(error.message) : otherwise}<//></div>`}
    <//>
  `;
  const rates = data && [
    { ...data.pushed, label: "Pushed", color: "series-0" },
    { ...data.consumed, label: "Consumed", color: "series-1" },
  ];
  const lags = data?.lag.map((s) => ({ ...s, label: `Node ${s.node}`, color: `series-${(s.node + 4) % 5}` }));
  const mirrored = lags?.length > 0 && {
    times: data.payloadMBPerSecond.times,
    values: data.payloadMBPerSecond.values.map((mb) => mb * 1e6),
    label: "Payload",
    color: "series-0",
  };
  const marks = data && concurrencyMarks(data.fetchConcurrency);
  const waiting = "Waiting for the first samples…";
  const noLag = lags?.length === 0 && data.pushed.times.length > 2 ? "Nothing is being mirrored." : waiting;
  return html`
    <div class="charts">
      ${card("rates", "Messages per second", rates ?? [], format.compact, waiting)}
      ${card("mirror-rate", "Mirror rate", mirrored ? [mirrored] : [], format.bytesPerSecond, noLag, marks)}
      ${card("lag", "Lake lag", lags ?? [], format.duration, noLag)}
    </div>
  `;
}
