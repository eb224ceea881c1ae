import { link, token, useView } from "./api.js";
import { Charts } from "./charts.js";
import {
  BackfillBar, Badge, Card, Code, Command, DeadLetterCount, Empty, FORMATS, Facts, GroupLag, GroupLink, Heading,
  KafkaBadge, MirrorBadge, MissedBadge, Name, Outdated, Pager, Pending, ProblemBox, Prose, StuckBadge, Tiles, WindowDue,
  groupName, html, isEmptyLake, lakeOf, lakeTile, lakeURL, mirrorRateTile, ownerOf,
} from "./components.js";
import { Erasure, useConfirmedErasure } from "./erasure.js";
import * as format from "./format.js";
import { LatestMessages, MessagesTab } from "./messages.js";
import { Table, lagColumns, numberColumn } from "./table.js";

export const QUEUE_TABS = [
  { page: "queue", label: "Overview", Tab: OverviewTab },
  { page: "messages", label: "Messages", Tab: MessagesTab },
  { page: "consumers", label: "Consumers", Tab: ConsumersTab },
  { page: "lake", label: "Lake", Tab: LakeTab },
  { page: "settings", label: "Settings", Tab: SettingsTab },
];

// QueuePage shows what all tabs of a queue share, and the tab that `page` names.
export function QueuePage({ page, params, overview, ownTenant, theme }) {
  const { queue = "", tenant } = params;
  const byLag = page === "consumers"; // the broker then compares more groups
  const result = useView("queue", { queue, tenant, sort: byLag && "consumerLag" }, { expensive: byLag });
  const data = result.error?.status === 404 ? undefined : result.data;
  const q = data?.queue;

  const { Tab } = QUEUE_TABS.find((t) => t.page === page);
  const tabs = QUEUE_TABS.filter((t) => !tenant || t.Tab !== MessagesTab).map((t) => html`
    <a href=${link(t.page, { queue, tenant })} aria-current=${t.page === page ? "page" : undefined}>${t.label}</a>
  `);
  return html`
    <${Heading} queue=${queue} tenant=${tenant}>${q && html`<${MirrorBadge} mirror=${q.mirror} />`}<//>
    <nav class="tabs" aria-label="Queue">${tabs}</nav>
    ${q && html`<${Outdated} result=${result} />`}
    ${q || (Tab === MessagesTab && result.error)
      ? html`<${Tab} key=${data?.createdAt} ...${{ queue, tenant, data, params, overview, ownTenant, theme }} />`
      : html`<div class="card"><${Pending} result=${result} /></div>`}
  `;
}

// MirrorState says why the lake lacks records of a queue, if there is a reason to know.
function MirrorState({ mirror: m, overview, queue, tenant }) {
  const sink = overview.sinks.find((s) => s.tenant === overview.tenant);
  return html`
    ${m.problem && html`<${ProblemBox} problem=${m.problem} />`}
    ${m.backfill && html`<${BackfillBar} backfill=${m.backfill} sink=${sink} />`}
    ${!m.problem && html`<${WindowDue} of=${m} subject="The open window" tenant=${tenant} queue=${queue} />`}
  `;
}

function OverviewTab({ queue, tenant, data: { queue: q }, overview, ownTenant, theme }) {
  const m = q.mirror;
  const lake = lakeOf(q);

  // With one notice above the tiles, the page still fits into 800 px.
  let latest = isEmptyLake(lake) ? 4 : 5;
  if (m?.backfill || m?.problem || q.problems?.length > 0) latest = 2;

  return html`
    ${m && html`<${MirrorState} mirror=${m} ...${{ overview, queue, tenant }} />`}
    ${q.problems?.map((p) => html`<${ProblemBox} problem=${p} tenant=${ownTenant} />`)}
    <${Tiles}
      items=${[
        ["Depth", format.count(q.messages), format.plural(q.partitions, "partition")],
        q.diskBytes != null && ["Disk", format.bytes(q.diskBytes), "on this node"],
        ["Pushed", format.rate(q.pushRate)],
        [
          "Consumer lag",
          html`<${GroupLag} queue=${q} tenant=${tenant} />`,
          q.slowest?.lag > 0 && format.lagAge(q.slowest.lagSeconds, q),
        ],
        ["Dead letters", html`<${DeadLetterCount} count=${q.deadLetters} queue=${queue} tenant=${tenant} />`],
        mirrorRateTile(m),
        lake && lakeTile(lake),
        ["Lake lag", format.duration(m?.lagSeconds)],
      ]}
    />
    <${Charts} queue=${queue} tenant=${tenant} theme=${theme} />
    ${!tenant && q.messages > 0 && html`<${LatestMessages} queue=${queue} count=${latest} />`}
  `;
}

function LakeTab({ queue, tenant, data, params, overview }) {
  const m = data.queue.mirror;
  const lake = lakeOf(data.queue);
  const erasure = useConfirmedErasure(queue, tenant, overview);
  const erased = erasure && `${erasure.id} ${erasure.state} ${erasure.step}`;
  const lastError = m?.lastError?.problem.cause !== m?.problem?.cause && m?.lastError;
  return html`
    ${m && html`<${MirrorState} mirror=${m} ...${{ overview, queue, tenant }} />`}
    ${erasure && html`<${Erasure} erasure=${erasure} />`}
    <div class="columns">
      <${Mirror} mirror=${m} lake=${lake} skippedBefore=${data.skippedBefore} pause=${data.pause} />
      ${m?.iceberg && html`<${IcebergTable} table=${m.iceberg} />`}
    </div>
    ${data.sql && html`<${Query} sql=${data.sql} command=${data.ddlCommand} lake=${lake} problem=${m?.problem} />`}
    ${lastError &&
    html`<${ProblemBox} problem=${{ ...lastError.problem, title: `Last error: ${lastError.problem.label}` }}
      tone="past" note="${format.time(lastError.at)} UTC" />`}
    ${(m || lake) && !tenant &&
    html`<${Windows} queue=${queue} last=${m?.k} erased=${erased} k=${Number(params.newest) || 0} />`}
    ${data.columns && html`<${TypedColumns} rows=${data.columns} fillAdvice=${data.fillAdvice} />`}
    ${data.notices && html`<${ColumnNotices} rows=${data.notices} />`}
  `;
}

function lakeText({ records, bytes, recordsSince, bytesSince }) {
  const since = (k) => (k ? ` from window ${k} on` : "");
  const counted = format.plural(records, "record") + (recordsSince === bytesSince ? "" : since(recordsSince));
  const uncounted = recordsSince ? "Earlier windows are" : "The size of earlier windows is";
  const advice = bytesSince ? `. ${uncounted} not counted here: use \`queen lake stats\`.` : "";
  return html`<${Prose} text="${counted}, ${format.bytes(bytes)}${since(bytesSince)}${advice}" />`;
}

const Mirror = ({ mirror: m, lake, skippedBefore, pause }) => html`
  <${Card} id="mirror" title="Sink">
    ${m
      ? html`<${Facts}
          items=${[
            ["Owner", m.ownerNode ? `${ownerOf(m)} (${m.owner})` : ownerOf(m)],
            ["State", m.state === "filling" ? "collecting" : m.state],
            pause && ["Waiting", (pause.estimated ? "About " : "") + format.plural(pause.records, "record")],
            pause && m.problem?.cause !== "queue_paused" && ["What to do", html`<${Prose} text=${pause.advice} />`],
            ["Complete through", m.completeThrough ? `${format.time(m.completeThrough)} UTC` : "–"],
            lake && ["In the lake", lakeText(lake)],
            skippedBefore && ["Not mirrored", `Records before ${format.time(skippedBefore)} UTC (start: latest)`],
            m.recordsLost > 0 && ["Records lost", format.count(m.recordsLost)],
          ]}
        />`
      : html`<${Empty}>No sink mirrors this queue.${lake && html` Still in the lake: ${lakeText(lake)}`}<//>`}
  <//>
`;

function fillProgress(f) {
  const files = `${format.count(f.files)} of ${format.plural(f.totalFiles, "file")}`;
  if (f.state === "cancelled") return `Cancelled after ${files}`;
  if (f.state === "done") return `Finished: ${format.plural(f.files, "file")}, ${format.bytes(f.bytes)}`;
  if (f.notBefore) return "Begins within a minute";
  if (!f.column) return "Waiting for the table to get them";
  return `${files}, ${format.bytes(f.bytes)} of ${format.bytes(f.totalBytes)}`;
}

function SkippedFiles({ fill: { skippedFiles, skipped = [] } }) {
  const more = skippedFiles - skipped.length;
  return html`
    <details>
      <summary>${format.plural(skippedFiles, "file")}</summary>
      ${skipped.map((file) => html`<p>${format.visible(`${file.key}: ${file.reason}`)}</p>`)}
      ${more > 0 && html`<p>The owner's log has ${format.count(more)} more.</p>`}
    </details>
  `;
}

function IcebergTable({ table: t }) {
  const filling = t.fill?.state === "running";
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
          t.compactions > 0 && ["Compactions", format.count(t.compactions)],
          t.compactionSkips > 0 && ["Objects that cannot be compacted", format.count(t.compactionSkips)],
          t.fill && [filling ? "Filling columns" : "Last fill", fillProgress(t.fill)],
          t.compactionError && [filling ? "Last attempt to fill failed" : "Last compaction failed", t.compactionError],
          t.fill?.skippedFiles > 0 && ["Not filled", html`<${SkippedFiles} fill=${t.fill} />`],
        ]}
      />
    <//>
  `;
}

const COLUMNS_NOTE = "A mismatch is a value that a column does not accept. It stays in the payload. " +
  "A decimal or date column counts it unless another decimal or date column accepts it. " +
  "Other columns count it only if no column accepts it. " +
  "See `queen queue columns add` and `queen queue columns drop`.";

const NO_WINDOW = { pending: "The next window", jsonl: "Only in views (JSONL)", unmirrored: "Not mirrored" };

function originOf(column) {
  if (column.automatic) return "automatic";
  return column.state === "kept" && "of an earlier queue";
}

function inTable(column) {
  if (column.table !== "unfilled") return column.table ?? "–";
  const text = `NULL in ${format.plural(column.unfilledFiles, "file")}`;
  return column.needsFill ? html`<${Badge} tone="warning">${text}<//>` : text;
}

function TypedColumns({ rows, fillAdvice }) {
  const path = (c) => c.path.join(".") + (c.from ? ` (from ${c.from})` : "");
  const columns = [
    {
      label: "Column",
      wide: true,
      value: (c) => c.name,
      cell: (c) => html`<${Name} text=${c.name} />${originOf(c) && html` <span class="muted">(${originOf(c)})</span>`}`,
    },
    { label: "Type", value: (c) => (c.unit ? `${c.type}/${c.unit}` : c.type) },
    { label: "Path", value: path, cell: (c) => html`<${Name} text=${path(c)} />` },
    { label: "First window (UTC)", value: (c) => NO_WINDOW[c.state] ?? format.time(c.since) },
    numberColumn("Mismatches", (c) => c.mismatches),
  ];
  if (rows.some((c) => c.table)) columns.push({ label: "Table", value: (c) => c.unfilledFiles ?? 0, cell: inTable });
  const advice = fillAdvice && `The table lacks values of earlier records. ${fillAdvice}`;
  return html`
    <${Card} id="typed-columns" title="Typed columns">
      <${Table} columns=${columns} rows=${rows} rowKey=${(c) => `${c.name} ${c.state}`} pageSize=${16} />
      ${advice && html`<footer><span><${Prose} text=${advice} /></span></footer>`}
      <footer><span><${Prose} text=${COLUMNS_NOTE} /></span></footer>
    <//>
  `;
}

function ColumnNotices({ rows }) {
  const columns = [
    { label: "Notice", wide: true, cell: (n) => n.detail },
    { label: "What to do", wide: true, cell: (n) => html`<${Prose} text=${n.advice} />` },
  ];
  return html`
    <${Card} id="column-notices" title="Fields that need care in queries">
      <${Table} columns=${columns} rows=${rows} rowKey=${(n) => JSON.stringify(n)} pageSize=${8} />
    <//>
  `;
}

function ConsumersTab({ queue, tenant, data: { groups, queue: { groupCount: total } } }) {
  const columns = [
    {
      label: "Group",
      wide: true,
      value: (g) => groupName(g.name),
      cell: (g) => html`
        <${GroupLink} queue=${queue} group=${g.name} kafka=${g.kafka} tenant=${tenant} /> <${KafkaBadge} group=${g} />
        <${StuckBadge} group=${g} /> <${MissedBadge} group=${g} />
      `,
    },
    ...lagColumns((g) => g.lag, (g) => g.lagSeconds),
    numberColumn("Leased", (g) => (g.kafka ? null : g.leased)),
  ];
  const partial = `Only ${format.count(groups.length)} of ${format.count(total)} groups are compared, so another ` +
    "may be further behind. `queen group list` shows all.";
  return html`
    <${Card} id="groups" title="Consumer groups">
      ${groups.length > 0
        ? html`<${Table} columns=${columns} rows=${groups} rowKey=${(g) => `${g.kafka} ${g.name}`} pageSize=${25} />`
        : html`<${Empty}>No group has consumed from this queue.<//>`}
      ${total > groups.length && html`<footer><span><${Prose} text=${partial} /></span></footer>`}
    <//>
  `;
}

// Windows lists a queue's windows. Loading the list reads manifests from the bucket, so Windows
// does not poll. It reloads the newest page when the queue has committed another window, and any page
// when `erased`, the progress of an erasure, changes.
//
// `k` is the newest window on the page, and 0 means the queue's last window. It is kept in the
// browser's address, so that the back button returns to the same page.
function Windows({ queue, last, erased, k }) {
  const setK = (newest) => location.replace(link("lake", { queue, newest }));
  const result = useView("windows", { queue, k }, { until: () => true, version: `${k || last} ${erased}` });
  const number = (label, field, show) => numberColumn(label, (w) => (w.error ? null : w[field]), show);
  const columns = [
    {
      label: "Window",
      wide: true,
      value: (w) => w.k,
      cell: (w) => html`<a href=${link("window", { queue, k: w.k, newest: k })}>Window ${w.k}</a>`,
    },
    { label: "From (UTC)", value: (w) => w.start, cell: (w) => (w.error ? "Unavailable" : format.time(w.start)) },
    { label: "To (UTC)", value: (w) => w.end, cell: (w) => format.time(w.end) },
    number("Records", "records"),
    number("Size", "bytes", format.bytes),
    number("Objects", "objects"),
    number("Lost", "lost"),
    result.data?.windows.some((w) => w.erased > 0) && number("Erased", "erased"),
  ];
  let body = html`<${Pending} result=${result} />`;
  const { data } = result;
  if (data?.last === 0 && !result.error) body = html`<${Empty}>No window has been committed yet.<//>`;
  if (data?.last > 0) {
    const [newest, oldest] = [data.windows[0].k, data.windows.at(-1).k];
    const newer = newest + 10;
    const loading = k && result.stale && !result.error ? ". Loading…" : "";
    body = html`
      <${Table} columns=${columns} rows=${data.windows} rowKey=${(w) => w.k} />
      <${Outdated} result=${result} />
      ${data.last > data.windows.length &&
      html`<${Pager} text="${oldest}–${newest} of ${format.count(data.last)}${loading}" labels=${["Newer", "Older"]}
        onPrevious=${k ? () => setK(newer < data.last ? newer : 0) : undefined}
        onNext=${oldest > 1 ? () => setK(oldest - 1) : undefined} />`}
    `;
  }
  return html`<${Card} id="windows" title="Recent windows">${body}<//>`;
}

const KEYS_NOTE = "In both steps, replace `<ACCESS_KEY>` and `<SECRET_KEY>` with keys that can read the bucket.";
const TOKEN_NOTE = "Set `QUEEN_TOKEN` first. Otherwise the view lacks the columns that no window has yet.";
const QUERY_NOTE = "For other engines, see docs/read-the-lake.md#query-with-sql.";

const Query = ({ sql, command, lake, problem }) => html`
  <${Card} id="sql" title="Query the lake with DuckDB">
    <div class="body">
      ${isEmptyLake(lake) && !problem &&
      html`<p>The lake has no record of this queue yet. Until it has one, the command saves no view.</p>`}
      ${sql.startsWith("CREATE OR REPLACE SECRET") && html`<p><${Prose} text=${KEYS_NOTE} /></p>`}
      <p>1. Save a view of the queue's records:</p>
      ${token.get() && html`<p><${Prose} text=${TOKEN_NOTE} /></p>`}
      <${Command} text=${command} />
      <p><${Prose} text=${"2. Start `duckdb` in the same directory, and run:"} /></p>
      <${Code} text=${sql} />
      <p><${Prose} text=${QUERY_NOTE} /></p>
    </div>
  <//>
`;

const OPTIONS_NOTE = "Change options with `queen queue configure`. See docs/reference/queue-options.md.";

// The functions below describe a queue's options in words. `set` has the options that differ from their defaults.

function retentionText(set, isAwaited) {
  const enabled = (name) => set.retentionEnabled && set[name] > 0;
  const age = (name) => format.duration(Number(set[name]));
  const removed = [
    enabled("retentionSeconds") && `records older than ${age("retentionSeconds")}`,
    enabled("retentionBytes") && `the oldest records above ${format.bytes(Number(set.retentionBytes))} of log`,
    enabled("completedRetentionSeconds") && `completed records older than ${age("completedRetentionSeconds")}`,
    set.maxWaitTimeSeconds > 0 && `any record older than ${age("maxWaitTimeSeconds")}, mirrored or not`,
  ].filter(Boolean);
  if (removed.length === 0) return "Off: the broker keeps every record. See docs/operate.md#set-a-retention.";
  return `Removes ${removed.join(", and ")}.${set.retentionEnabled ? sinkWaitText(set, isAwaited) : ""}`;
}

// sinkWaitText follows the rules of broker/state/exemptions.go.
function sinkWaitText(set, isAwaited) {
  if (!isAwaited && !set.retentionSinkHold) return "";

  const retention = Math.max(set.retentionSeconds ?? 0, set.completedRetentionSeconds ?? 0, 0);
  const limit = Number(set.retentionSinkHoldMaxSeconds ?? (isAwaited ? Infinity : 7 * 24 * 3600));
  const exemption = limit + (isAwaited && set.sinkHistoryDays && !(set.retentionBytes > 0) ? retention : 0);
  const wait = set.maxWaitTimeSeconds > 0 ? Math.min(exemption, set.maxWaitTimeSeconds) : exemption;
  if (wait === Infinity) return " Keeps every record until it is in the lake.";
  return ` Waits for the sink until a record is ${format.duration(wait)} old.`;
}

function historyText({ sinkHistoryDays: days }, mirror) {
  if (!days) return "Off: consumers read only what the broker has. See `sinkHistoryDays`.";
  if (!mirror) return "Off: `sinkHistoryDays` is set, but no sink mirrors this queue.";
  const length = format.plural(Number(days), "day");
  return `Kafka consumers and fetches can read ${length} back, from the lake. Groups that pop cannot.`;
}

function mirroringText(set, mirror, sink) {
  if (mirror?.state === "paused") return "Paused.";
  if (!mirror || !sink) return "Off: no sink mirrors this queue. See `sinkEnabled`.";
  if (mirror.state === "off" || !sink.format) return "No node runs the sink for this queue.";
  const span = format.duration(set.sinkMaxWindowMs / 1000 || sink.maxWindowSeconds);
  const table = mirror.iceberg ? " with an Iceberg table" : "";
  return `To ${lakeURL(sink)}, as ${FORMATS[set.sinkFormat ?? sink.format]}${table}, in windows of up to ${span}.`;
}

function SettingsTab({ data: { options, queue, pause }, overview }) {
  const changed = options.filter((o) => o.value !== o.default);
  const set = Object.fromEntries(changed.map((o) => [o.name, o.value]));
  const sink = overview.sinks.find((s) => s.tenant === overview.tenant);
  const storage = [
    ["Retention", retentionText(set, queue.mirror && (!pause || overview.clusterVersion >= 11))],
    ["History", historyText(set, queue.mirror)],
    ["Mirroring", mirroringText(set, queue.mirror, sink)],
  ];
  const leaseNote = changed.some((o) => o.name === "leaseTime" && o.value === "60") &&
    "A queue that a push or a pop creates starts with a leaseTime of 60. ";
  const columns = [
    { label: "Option", wide: true, cell: (o) => html`<code>${o.name}</code>` },
    { label: "Value", cell: (o) => html`<b><${Name} text=${o.value || "none"} /></b>` },
    { label: "Default", cell: (o) => html`<span class="muted">${o.default || "none"}</span>` },
  ];

  return html`
    <${Card} id="storage" title="Storage">
      <${Facts} items=${storage.map(([label, text]) => [label, html`<${Prose} text=${text} />`])} />
    <//>
    <${Card} id="options" title="Options that differ from their defaults">
      ${changed.length > 0
        ? html`<${Table} columns=${columns} rows=${changed} rowKey=${(o) => o.name} />`
        : html`<${Empty}>Every option has its default.<//>`}
      <footer><span>${leaseNote}<${Prose} text=${OPTIONS_NOTE} /></span></footer>
    <//>
  `;
}
