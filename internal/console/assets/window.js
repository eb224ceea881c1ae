import { link, useView } from "./api.js";
import { Card, Code, Command, Empty, Heading, Name, Outdated, Pending, Tiles, html } from "./components.js";
import * as format from "./format.js";
import { indent } from "./payload.js";
import { Payload, RecordTable } from "./records.js";

const CatCommand = ({ text, prints }) => html`
  <p>This command prints ${prints}. For a bucket, it needs the <code>QUEEN_S3_</code> settings.</p>
  <${Command} text=${text} />
`;

const payload = (r) => html`
  <${Payload} text=${r.payload} truncated=${r.truncated} />
  ${r.catCommand && html`<${CatCommand} text=${r.catCommand} prints="the whole record" />`}
`;

function missingText({ lost, erased }) {
  const counts = [lost > 0 && `${format.count(lost)} lost`, erased > 0 && `${format.count(erased)} erased`];
  return counts.filter(Boolean).join(", ");
}

const unremovedText = (n) =>
  `The objects may still have ${format.plural(n, "erased record")}, until the erasure has replaced them.`;

// WindowPage shows window `k`. `newest` names the page of the list of windows that has led here.
export function WindowPage({ params: { queue = "", k, newest } }) {
  const hasError = (data) => data.recordsError || data.window.error;
  const result = useView("window", { queue, k }, { until: () => true, hasError, expensive: true });
  const { data } = result;
  const w = data?.window;
  const neighbor = (label, k) => html`<a class="button" href=${link("window", { queue, k, newest })}>${label}</a>`;
  const neighbors = [w?.k > 1 && neighbor("Older", w.k - 1), w?.k < data?.last && neighbor("Newer", w.k + 1)];
  const heading = html`
    <${Heading} queue=${queue} tab="lake" tabParams=${{ newest }} title="Window ${w?.k ?? k}" actions=${neighbors} />
  `;
  if (!data) return html`${heading}<div class="card"><${Pending} result=${result} /></div>`;
  if (w.error) return html`${heading}<div class="card"><${Empty}>${format.sentence(w.error)}<//></div>`;
  const columns = [
    { label: "Partition", value: (r) => r.partition, cell: (r) => html`<${Name} text=${r.partition} />` },
    { label: "Offset", numeric: true, value: (r) => r.offset },
    { label: "Time (UTC)", value: (r) => r.ts, cell: (r) => format.time(r.ts) },
  ];
  const facts = (r) => [
    ["Partition", format.visible(r.partition)],
    ["Timestamp", r.ts],
    ["Transaction ID", format.visible(r.transactionId)],
  ];
  return html`
    ${heading}
    <${Tiles}
      items=${[
        ["Records", format.count(w.records), missingText(w)],
        ["Partitions", format.count(w.partitions)],
        ["Size", format.bytes(w.bytes), format.plural(w.objects, "object")],
        ["From (UTC)", w.start.slice(11, 19), w.start.slice(0, 10)],
        ["To (UTC)", w.end.slice(11, 19), w.end.slice(0, 10)],
      ]}
    />
    ${w.unremoved > 0 && html`<p class="attention" id="unremoved">${unremovedText(w.unremoved)}</p>`}
    <${Card} id="records" title="First records"
      actions=${data.fromLog && html`<span class="muted">The oldest records still in the broker's log</span>`}>
      <${Outdated} result=${result} />
      ${data.records.length > 0 &&
      html`<${RecordTable} columns=${columns} rows=${data.records} facts=${facts} payload=${payload} pageSize=${10}
        rowKey=${(r) => `${r.offset} ${r.partition}`} />`}
      ${data.recordsError && html`<${Empty}>The records cannot be shown: ${data.recordsError}.<//>`}
      ${data.records.length < w.records &&
      html`<div class="body" id="all-records">
        <p>The console shows ${data.records.length} of ${format.plural(w.records, "record")}.</p>
        <${CatCommand} text=${data.catCommand} prints="all records of the window" />
      </div>`}
      ${w.records === 0 &&
      html`<${Empty}>This window has no records.${missingText(w) && " Its manifest lists the missing ones."}<//>`}
    <//>
    <${Card} id="manifest" title="Manifest">
      <div class="body">
        <p class="muted">${data.manifestUrl}${data.manifestTruncated && " (only the beginning is shown)"}</p>
        <${Code} text=${indent(data.manifest)} />
      </div>
    <//>
  `;
}
