import { link, useView } from "./api.js";
import { Card, Code, Empty, Name, Pending, Table, Tiles, html } from "./components.js";
import * as format from "./format.js";

export function WindowPage({ params: { queue = "", k } }) {
  const result = useView("window", { queue, k }, { once: true });
  const { data } = result;
  const w = data?.window;
  const neighbor = (label, k) => html`<a class="button" href=${link("window", { queue, k })}>${label}</a>`;
  const heading = html`
    <div class="heading">
      <a href=${link("queues")}>Queues</a> / <a href=${link("queue", { queue })}><${Name} text=${queue} /></a> /
      <h1>Window ${w?.k ?? k}</h1>
      <span class="spacer"></span>
      ${w?.k > 1 && neighbor("Older", w.k - 1)} ${w?.k < data?.last && neighbor("Newer", w.k + 1)}
    </div>
  `;
  if (!data) return html`${heading}<div class="card"><${Pending} result=${result} /></div>`;
  if (w.error) return html`${heading}<div class="card"><${Empty}>${format.sentence(w.error)}<//></div>`;
  // A payload arrives as a string and is never parsed, so it is shown exactly as it is stored.
  const payload = (r) => html`
    <pre class="payload">${r.payload}</pre>
    ${r.truncated && html`<span class="muted">Only the first 8 KiB are shown.</span>`}
  `;
  const columns = [
    { label: "Partition", cell: (r) => html`<${Name} text=${r.partition} />` },
    { label: "Offset", numeric: true, cell: (r) => r.offset },
    { label: "Timestamp (UTC)", cell: (r) => r.ts.replace("T", " ").replace("Z", "") },
    { label: "Transaction ID", cell: (r) => html`<${Name} text=${r.transactionId} />` },
    { label: "Payload", cell: payload },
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
      actions=${data.fromLog && html`<span class="muted">The oldest that the broker's log still has</span>`}>
      ${data.records.length > 0 &&
      html`<${Table} columns=${columns} rows=${data.records} rowKey=${(r) => `${r.offset} ${r.partition}`} />`}
      ${data.recordsError &&
      html`<${Empty}>The records cannot be shown: ${data.recordsError}. Try <code>queen lake cat</code>.<//>`}
      ${w.records === 0 && html`<${Empty}>This window has no records. Its manifest lists what was lost.<//>`}
    <//>
    <${Card} id="manifest" title="Manifest">
      <div class="body">
        <p class="muted">${data.manifestUrl}${data.manifestTruncated && " (only the beginning is shown)"}</p>
        <${Code} text=${data.manifest} />
      </div>
    <//>
  `;
}
