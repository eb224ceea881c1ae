import { link } from "./api.js";
import { Charts } from "./charts.js";
import {
  BackfillBar, Badge, Card, Command, DeadLetterCount, Empty, FORMATS, Facts, Name, ProblemBox, Prose, Tiles,
  WindowDue, concurrencyText, html, lakeTile, lakeURL, mirrorRateTile,
} from "./components.js";
import * as format from "./format.js";
import { QueueList } from "./queues.js";
import { Table, numberColumn } from "./table.js";

// With many tenants, the overview shows the most urgent of their problems.
const MAX_PROBLEMS = 10;
const ALL_PROBLEMS_NOTE = "`queen status` lists them all.";

export function OverviewPage({ overview, params, ownTenant, theme }) {
  const { problems, totals, nodes, sinks } = overview;
  const sink = sinks.find((s) => s.tenant === overview.tenant);
  const others = sinks.filter((s) => s !== sink);
  return html`
    <h1 class="hidden">Overview</h1>
    ${problems.slice(0, MAX_PROBLEMS).map((p) => html`<${ProblemBox} problem=${p} tenant=${ownTenant} />`)}
    ${problems.length > MAX_PROBLEMS &&
    html`<p class="muted">And ${problems.length - MAX_PROBLEMS} more: <${Prose} text=${ALL_PROBLEMS_NOTE} /></p>`}
    ${sink?.links?.map((l) => html`<${SlowLink} link=${l} />`)}
    ${sink?.backfill && html`<${BackfillBar} backfill=${sink.backfill} sink=${sink} />`}
    ${totals.queues === 0
      ? html`<${Welcome} />`
      : html`
          <${Tiles}
            items=${[
              ["Queues", format.count(totals.queues), sink && `${format.count(sink.queues)} mirrored`],
              ["Pushed", format.rate(totals.pushRate)],
              ["Consumed", format.rate(totals.consumeRate)],
              ["Dead letters", html`<${DeadLetterCount} count=${totals.deadLetters} tenant=${params.tenant} />`],
              mirrorRateTile(sink),
              sink?.lake && lakeTile(sink.lake),
              ["Lake lag", format.duration(sink?.lagSeconds), sink && lagNote(sink)],
            ]}
          />
          ${sink && !sink.severity && html`<${WindowDue} of=${sink} subject="The next window" tenant=${params.tenant} />`}
          <${Charts} tenant=${params.tenant} theme=${theme} />
          <${QueueList} page="" params=${params} limit=${8} />
        `}
    ${overview.operator && html`<${Nodes} nodes=${nodes} />`}
    <${Sink} sink=${sink} />
    ${others.length > 0 && html`<${OtherSinks} sinks=${others} ownTenant=${ownTenant} />`}
  `;
}

// pausedNote explains a lake lag that grows although the sink works.
const pausedNote = ({ pausedQueues: n }) => n > 0 && `includes ${format.plural(n, "paused queue")}`;

const lagNote = (sink) =>
  [sink.queues > 1 && sink.lagSeconds && "at most", pausedNote(sink)].filter(Boolean).join("; ");

function SlowLink({ link: l }) {
  return html`
    <section class="card backfill" aria-label="Slow link">
      <p>
        <strong>Slow link${l.node && ` on node ${l.node}`}</strong>
        <span>The link to the bucket carries ${format.bytesPerSecond(l.bytesPerSecond)}, after compression</span>
      </p>
    </section>
  `;
}

const Welcome = () => html`
  <${Card} id="welcome" title="No queues yet">
    <div class="body">
      <p>The first push creates a queue. Push a record:</p>
      <${Command} text=${`queen push orders '{"order": 1, "total": 42.00}'`} />
      <p>Or a file that has one JSON value per line:</p>
      <${Command} text="queen push orders orders.jsonl" />
    </div>
  <//>
`;

function NodeBadge({ node: n }) {
  let [tone, text] = [n.role === "leader" ? "ok" : "none", n.voter ? n.role : "learner"];
  if (n.role === "unreachable") [tone, text] = ["error", n.role];
  if (n.role === "nonmember") [tone, text] = ["error", "not a member"];
  if (n.diskFull) [tone, text] = ["error", `${text}, disk full`];
  if (n.failure) [tone, text] = ["error", "failed"];
  return html`<span title=${n.error}><${Badge} tone=${tone}>${text[0].toUpperCase() + text.slice(1)}<//></span>`;
}

function Nodes({ nodes }) {
  const number = (label, field, show) => numberColumn(label, (n) => (n.error ? null : n[field]), show);
  const hasDisk = nodes.some((n) => n.diskFreeBytes > 0 || n.diskUsedBytes > 0);
  const columns = [
    {
      label: "Node",
      value: (n) => n.id,
      cell: (n) => html`${n.id}${n.self && html`<span class="muted"> (this one)</span>`}`,
    },
    { label: "Role", value: (n) => n.role, cell: (n) => html`<${NodeBadge} node=${n} />` },
    nodes.some((n) => n.address) && { label: "Raft address", value: (n) => n.address },
    { label: "Version", value: (n) => (n.error ? "–" : n.version) },
    number("Mirrored queues", "ownedQueues", format.count),
    hasDisk && numberColumn("Disk size", (n) => n.diskUsedBytes + n.diskFreeBytes || null, format.bytes),
    hasDisk && number("Disk free", "diskFreeBytes", format.bytes),
    number("Uptime", "uptimeSeconds", format.duration),
  ];
  return html`
    <${Card} id="nodes" title="Nodes">
      <${Table} columns=${columns} rows=${nodes} rowKey=${(n) => n.id} />
    <//>
  `;
}

const SINK_STATES = { error: "Failing", warning: "Warning", ok: "Healthy" };

function SinkBadge({ sink: { severity, paused, off } }) {
  if (paused && !severity) return html`<${Badge} tone="none">Paused<//>`;
  if (off && !severity) return html`<${Badge} tone="warning">Not running<//>`;
  return html`<${Badge} tone=${severity ?? "ok"}>${SINK_STATES[severity ?? "ok"]}<//>`;
}

function Sink({ sink }) {
  if (!sink) {
    return html`
      <${Card} id="sink" title="Sink">
        <${Empty}>
          <${Prose} text="No sink is set up, so nothing is mirrored to a bucket. See docs/get-started.md." />
        <//>
      <//>
    `;
  }
  return html`
    <${Card} id="sink" title="Sink" actions=${html`<${SinkBadge} sink=${sink} />`}>
      <${Facts}
        items=${[
          sink.cluster && ["Tenant", sink.cluster],
          ["Lake", lakeURL(sink)],
          sink.endpoint && ["Endpoint", sink.endpoint],
          sink.allowedLagSeconds > 0 && ["Allowed lag", format.duration(sink.allowedLagSeconds)],
          sink.format && ["Format", `${FORMATS[sink.format]}, ${sink.compression}, ${sink.layout}`],
          sink.fetchConcurrency.effective > 0 && ["Fetch concurrency", concurrencyText(sink.fetchConcurrency)],
          sink.glue && ["Glue", `Database ${sink.glue.database}, lag ${format.duration(sink.glue.lagSeconds)}`],
        ]}
      />
    <//>
  `;
}

function OtherSinks({ sinks, ownTenant }) {
  const urgency = (s) => ({ error: 0, warning: 1 })[s.severity] ?? 2;
  const columns = [
    {
      label: "Tenant",
      wide: true,
      value: (s) => s.cluster ?? s.tenant,
      cell: (s) => html`
        <a href=${link("", { tenant: s.tenant === ownTenant ? "" : s.tenant })}>
          <${Name} text=${s.cluster ?? s.tenant} />
        </a>
      `,
    },
    { label: "State", value: urgency, cell: (s) => html`<${SinkBadge} sink=${s} />` },
    { label: "Lake", value: lakeURL, cell: (s) => html`<${Name} text=${lakeURL(s)} />` },
    numberColumn("Queues", (s) => s.queues),
    numberColumn("Mirror rate", (s) => s.payloadMBPerSecond, format.megabytesPerSecond),
    {
      ...numberColumn("Lake lag", (s) => s.lagSeconds),
      cell: (s) => [format.duration(s.lagSeconds), pausedNote(s)].filter(Boolean).join("; "),
    },
  ];
  const rows = sinks.toSorted((a, b) => urgency(a) - urgency(b));
  return html`
    <${Card} id="tenants" title="Sinks of other tenants">
      <${Table} columns=${columns} rows=${rows} rowKey=${(s) => s.tenant + s.name} pageSize=${25} />
    <//>
  `;
}
