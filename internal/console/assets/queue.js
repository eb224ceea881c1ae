import { link, useView } from "./api.js";
import { Charts } from "./charts.js";
import {
  BackfillBar, Card, Code, Empty, Facts, MirrorBadge, Name, Pager, Pending, ProblemBox, Table, Tiles, html, ownerOf,
} from "./components.js";
import * as format from "./format.js";

const { useState } = preactHooks;

export function QueuePage({ params: { queue, tenant }, theme }) {
  const result = useView("queue", { queue, tenant });
  const data = result.error?.status === 404 ? undefined : result.data;
  const q = data?.queue;
  const m = q?.mirror;
  const heading = html`
    <div class="heading">
      <a href=${link("queues", { tenant })}>Queues</a> /
      <h1><${Name} text=${queue ?? ""} /></h1>
      ${q && html`<${MirrorBadge} mirror=${m} />`}
    </div>
  `;
  if (!q) return html`${heading}<div class="card"><${Pending} result=${result} /></div>`;
  const lastError = m?.lastError?.problem.cause !== m?.problem?.cause && m?.lastError;
  return html`
    ${heading}
    ${m?.problem && html`<${ProblemBox} problem=${m.problem} />`}
    ${m?.backfill && html`<${BackfillBar} backfill=${m.backfill} />`}
    <${Tiles}
      items=${[
        ["Depth", format.count(q.messages), `${format.bytes(q.bytes)}, ${format.plural(q.partitions, "partition")}`],
        ["Pushed", format.rate(q.pushRate)],
        ["Consumer lag", format.count(q.slowest?.lag), q.slowest?.lag > 0 && format.duration(q.slowest.lagSeconds)],
        ["Dead letters", format.count(q.deadLetters)],
        ["Mirrored", format.megabytesPerSecond(m?.payloadMBPerSecond), m && "of payload"],
        ["Lake lag", format.duration(m?.lagSeconds)],
      ]}
    />
    <${Charts} queue=${queue} tenant=${tenant} theme=${theme} />
    <div class="columns">
      <${Mirror} mirror=${m} skippedBefore=${data.skippedBefore} />
      <${Groups} groups=${data.groups} total=${q.groupCount} />
    </div>
    ${m?.iceberg && html`<${IcebergTable} table=${m.iceberg} />`}
    ${lastError &&
    html`<${ProblemBox} problem=${{ ...lastError.problem, title: `Last error: ${lastError.problem.label}` }}
      tone="past" note="${format.time(lastError.at)} UTC" />`}
    ${m && !tenant && html`<${Windows} queue=${queue} last=${m.k} />`}
    ${data.sql.length > 0 && html`<${Query} scripts=${data.sql} />`}
  `;
}

const Mirror = ({ mirror: m, skippedBefore }) => html`
  <${Card} id="mirror" title="Sink">
    ${m
      ? html`<${Facts}
          items=${[
            ["Owner", m.ownerNode ? `${ownerOf(m)} (${m.owner})` : ownerOf(m)],
            ["State", m.state],
            ["Complete through", m.completeThrough ? `${format.time(m.completeThrough)} UTC` : "–"],
            skippedBefore && ["Not mirrored", `Records before ${format.time(skippedBefore)} UTC (start: latest)`],
            m.recordsLost > 0 && ["Records lost", format.count(m.recordsLost)],
          ]}
        />`
      : html`<${Empty}>No sink mirrors this queue. A sink may take 20 seconds to find a new one.<//>`}
  <//>
`;

function IcebergTable({ table: t }) {
  const behind = `${format.plural(t.lagWindows, "window")}, for ${format.duration(t.lagSeconds)}`;
  const excluded = `${format.plural(t.excludedRecords, "record")}, in JSONL or in windows that span days`;
  return html`
    <${Card} id="iceberg" title="Iceberg table">
      <${Facts}
        items=${[
          ["Table", `queen.${t.table}`],
          ["Snapshot", t.version ? `${t.version}, up to window ${t.k}` : "None yet"],
          ["Records", format.count(t.records)],
          ["Behind the lake", t.lagWindows ? behind : "No"],
          t.excludedRecords > 0 && ["Not in the table", excluded],
          t.missingWindows > 0 && ["Windows without a manifest", format.count(t.missingWindows)],
          t.droppedBefore && ["Dropped", `The days before ${t.droppedBefore}`],
        ]}
      />
    <//>
  `;
}

// The group of the consumers that name none.
const QUEUE_MODE = "__QUEUE_MODE__";

function Groups({ groups, total }) {
  const columns = [
    { label: "Group", cell: (g) => html`<${Name} text=${g.name === QUEUE_MODE ? "(no group name)" : g.name} />` },
    { label: "Lag", numeric: true, cell: (g) => format.count(g.lag) },
    { label: "Oldest", numeric: true, cell: (g) => format.duration(g.lag ? g.lagSeconds : null) },
    { label: "Leased", numeric: true, cell: (g) => format.count(g.leased) },
  ];
  return html`
    <${Card} id="groups" title="Consumer groups">
      ${groups.length > 0
        ? html`<${Table} columns=${columns} rows=${groups} rowKey=${(g) => g.name} />`
        : html`<${Empty}>No group has consumed from this queue.<//>`}
      ${total > groups.length && html`<footer><span>${groups.length} of ${format.count(total)}</span></footer>`}
    <//>
  `;
}

// Windows reads manifests from the bucket, and so only when the queue has committed another window.
function Windows({ queue, last }) {
  const [k, setK] = useState(0); // the newest window of the page; 0 follows the queue
  const result = useView("windows", { queue, k }, { once: true, version: k || last });
  const known = (cell) => (w) => (w.error ? "–" : cell(w));
  const columns = [
    { label: "Window", cell: (w) => html`<a href=${link("window", { queue, k: w.k })}>Window ${w.k}</a>` },
    { label: "From (UTC)", cell: (w) => (w.error ? "Unavailable" : format.time(w.start)) },
    { label: "To (UTC)", cell: known((w) => format.time(w.end)) },
    { label: "Records", numeric: true, cell: known((w) => format.count(w.records)) },
    { label: "Size", numeric: true, cell: known((w) => format.bytes(w.bytes)) },
    { label: "Objects", numeric: true, cell: known((w) => format.count(w.objects)) },
    { label: "Lost", numeric: true, cell: known((w) => format.count(w.lost)) },
  ];
  let body = html`<${Pending} result=${result} />`;
  const { data } = result;
  if (data?.last === 0) body = html`<${Empty}>No window has been committed yet.<//>`;
  if (data?.last > 0) {
    const [newest, oldest] = [data.windows[0].k, data.windows.at(-1).k];
    const newer = newest + 10;
    body = html`
      <${Table} columns=${columns} rows=${data.windows} rowKey=${(w) => w.k} />
      ${data.last > data.windows.length &&
      html`<${Pager} text="${oldest}–${newest} of ${format.count(data.last)}" labels=${["Newer", "Older"]}
        onPrevious=${k ? () => setK(newer < data.last ? newer : 0) : undefined}
        onNext=${oldest > 1 ? () => setK(oldest - 1) : undefined} />`}
    `;
  }
  return html`<${Card} id="windows" title="Recent windows">${body}<//>`;
}

function Query({ scripts }) {
  const [engine, setEngine] = useState(scripts[0].engine);
  const tabs = scripts.map(
    (s) => html`<button aria-pressed=${s.engine === engine} onClick=${() => setEngine(s.engine)}>${s.engine}</button>`,
  );
  return html`
    <${Card} id="sql" title="Query the lake" actions=${html`<div class="tabs">${tabs}</div>`}>
      <div class="body">
        <${Code} text=${scripts.find((s) => s.engine === engine).text} />
        <p class="muted">
          This follows the sink's current settings. If its format has changed, use <code>queen lake ddl</code>.
        </p>
      </div>
    <//>
  `;
}
