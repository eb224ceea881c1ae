import { link, useView } from "./api.js";
import {
  Badge, Card, DeadLetterCount, Empty, GroupLag, MirrorBadge, Name, Outdated, Pending, html, lakeOf, ownerOf,
} from "./components.js";
import * as format from "./format.js";
import { OffsetPager, Table, serverList } from "./table.js";

// QueueList is a page of queues, which the server searches and sorts.
export function QueueList({ page, params, limit }) {
  const { tenant } = params;
  const list = serverList(page, params, limit);
  const result = useView("queues", { tenant, ...list.query });
  const field = list.searchField("Search queues");
  const { data } = result;
  if (!data) return html`<${Card} id="queues" title="Queues" actions=${field}><${Pending} result=${result} /><//>`;
  const number = (label, key, cell) => ({ label, key, cell, numeric: true });
  const hasLake = data.queues.some(lakeOf) || /^lake/.test(params.sort);
  const columns = [
    {
      label: "Queue",
      key: "name",
      wide: true,
      cell: (q) => html`
        <a href=${link("queue", { queue: q.name, tenant })}><${Name} text=${q.name} /></a>
        ${q.problems?.map((p) => html` <${Badge} tone=${p.severity}>${p.label}<//>`)}
      `,
    },
    number("Pushed", "rate", (q) => format.rate(q.pushRate)),
    number("Consumed", "consumeRate", (q) => format.rate(q.slowest && q.consumeRate)),
    number("Depth", "depth", (q) => format.count(q.messages)),
    data.queues.some((q) => q.diskBytes != null) && number("Disk", "disk", (q) => format.bytes(q.diskBytes)),
    number("Consumer lag", "consumerLag", (q) => html`<${GroupLag} queue=${q} tenant=${tenant} />`),
    number("Dead letters", "deadLetters", (q) =>
      html`<${DeadLetterCount} count=${q.deadLetters} queue=${q.name} tenant=${tenant} />`),
    hasLake && number("Lake records", "lakeRecords", (q) => format.lakeRecords(lakeOf(q))),
    hasLake && number("Lake size", "lakeBytes", (q) => format.lakeBytes(lakeOf(q))),
    number("Lake lag", "lag", (q) => format.duration(q.mirror?.lagSeconds)),
    { label: "Sink", key: "sink", cell: (q) => html`<${MirrorBadge} mirror=${q.mirror} />` },
    { label: "Owner", key: "owner", cell: (q) => html`<${Name} text=${ownerOf(q.mirror)} />` },
  ];
  return html`
    <${Card} id="queues" title="Queues" actions=${field}>
      ${data.queues.length > 0
        ? html`<${Table} columns=${columns} rows=${data.queues} rowKey=${(q) => q.name} ...${list.table} />`
        : html`<${Empty}>${params.search ? "No queue matches the search." : "There are no queues here."}<//>`}
      <${Outdated} result=${result} />
      <${OffsetPager} offset=${data.offset} total=${data.total} ...${list.pager} />
    <//>
  `;
}

export const QueuesPage = ({ params }) => html`
  <h1 class="hidden">Queues</h1>
  <${QueueList} page="queues" params=${params} limit=${25} />
`;
