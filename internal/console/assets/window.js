import { link, useView } from "./api.js";
import { Card, Code, Empty, Heading, Name, Outdated, Pending, Prose, Tiles, html } from "./components.js";
import * as format from "./format.js";
import { indent } from "./payload.js";
import { RecordTable } from "./records.js";

const COMMAND_NOTE = "This command prints all records of the window. For a bucket, it needs the `QUEEN_S3_` settings.";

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
        ["Records", format.count(w.records), w.lost > 0 && `${format.count(w.lost)} lost`],
        ["Partitions", format.count(w.partitions)],
        ["Size", format.bytes(w.bytes), format.plural(w.objects, "object")],
        ["From (UTC)", w.start.slice(11, 19), w.start.slice(0, 10)],
        ["To (UTC)", w.end.slice(11, 19), w.end.slice(0, 10)],
      ]}
    />
    <${Card} id="records" title="First records"
      actions=${data.fromLog && html`<span class="muted">The oldest records still in the broker's log</span>`}>
      <${Outdated} result=${result} />
      ${data.records.length > 0 &&
      html`<${RecordTable} columns=${columns} rows=${data.records} facts=${facts} pageSize=${10}
        rowKey=${(r) => `${r.offset} ${r.partition}`} />`}
      ${data.recordsError && html`<${Empty}>The records cannot be shown: ${data.recordsError}.<//>`}
      ${data.records.length < w.records &&
      html`<div class="body" id="all-records">
        <p>The console shows ${data.records.length} of ${format.plural(w.records, "record")}.${" "}
          <${Prose} text=${COMMAND_NOTE} /></p>
        <${Code} text=${data.catCommand} shown=${format.visible(data.catCommand)} />
      </div>`}
      ${w.records === 0 &&
      html`<${Empty}>This window has no records.${w.lost > 0 && " Its manifest lists what was lost."}<//>`}
    <//>
    <${Card} id="manifest" title="Manifest">
      <div class="body">
        <p class="muted">${data.manifestUrl}${data.manifestTruncated && " (only the beginning is shown)"}</p>
        <${Code} text=${indent(data.manifest)} />
      </div>
    <//>
  `;
}
