import { link, useView } from "./api.js";
import { Card, Empty, MirrorBadge, Name, Pager, Pending, Table, html, ownerOf } from "./components.js";
import * as format from "./format.js";

// QueueList is a page of queues. Its search, order and offset are parameters of the page's address,
// so that the back button returns to them. The server does the searching and the sorting.
export function QueueList({ page, params, limit }) {
  const { tenant, search = "", sort = "" } = params;
  const offset = Number(params.offset) || 0;
  const result = useView("queues", { tenant, search, sort, offset, limit });
  const update = (changes) => location.replace(link(page, { tenant, search, sort, ...changes }));
  const sortable = (label, key, direction) => ({
    sort: sort === key ? direction : undefined,
    header: html`<button onClick=${() => update({ sort: sort === key ? "" : key })}>${label}</button>`,
  });
  const columns = [
    {
      ...sortable("Queue", "name", "ascending"),
      cell: (q) => html`<a href=${link("queue", { queue: q.name, tenant })}><${Name} text=${q.name} /></a>`,
    },
    { ...sortable("Pushed", "rate", "descending"), numeric: true, cell: (q) => format.rate(q.pushRate) },
    { label: "Consumed", numeric: true, cell: (q) => format.rate(q.slowest && q.consumeRate) },
    { label: "Depth", numeric: true, cell: (q) => format.count(q.messages) },
    { label: "Consumer lag", numeric: true, cell: (q) => format.count(q.slowest?.lag) },
    {
      label: "Dead letters",
      numeric: true,
      cell: (q) => html`<span class=${q.deadLetters ? "attention" : ""}>${format.count(q.deadLetters)}</span>`,
    },
    { ...sortable("Lake lag", "lag", "descending"), numeric: true, cell: (q) => format.duration(q.mirror?.lagSeconds) },
    { label: "Sink", cell: (q) => html`<${MirrorBadge} mirror=${q.mirror} />` },
    { label: "Owner", cell: (q) => html`<${Name} text=${ownerOf(q.mirror)} />` },
  ];
  // The field is not controlled: the address changes only after the next key may have been pressed.
  const field = html`
    <input id="search" type="search" aria-label="Search queues" placeholder="Search queues (press /)"
      defaultValue=${search} onInput=${(event) => update({ search: event.target.value })} />
  `;
  const { data } = result;
  if (!data) return html`<${Card} id="queues" title="Queues" actions=${field}><${Pending} result=${result} /><//>`;
  const end = data.offset + data.queues.length;
  return html`
    <${Card} id="queues" title="Queues" actions=${field}>
      ${data.queues.length > 0
        ? html`<${Table} columns=${columns} rows=${data.queues} rowKey=${(q) => q.name} />`
        : html`<${Empty}>${search ? "No queue matches the search." : "There are no queues here."}<//>`}
      ${(data.total > limit || offset > 0) &&
      html`<${Pager}
        text="${format.count(Math.min(data.offset + 1, end))}–${format.count(end)} of ${format.count(data.total)}"
        onPrevious=${offset > 0 ? () => update({ offset: Math.max(0, offset - limit) }) : undefined}
        onNext=${offset + limit < data.total ? () => update({ offset: offset + limit }) : undefined}
      />`}
    <//>
  `;
}

export const QueuesPage = ({ params }) => html`
  <h1 class="hidden">Queues</h1>
  <${QueueList} page="queues" params=${params} limit=${25} />
`;
