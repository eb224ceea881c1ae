// The parts of a list with payloads. The pages for a window, for a queue's messages and for dead
// letters use them.

import { link } from "./api.js";
import { Code, Empty, Facts, Field, Pager, Pending, breakAfter, html } from "./components.js";
import * as format from "./format.js";
import { indent } from "./payload.js";
import { Table } from "./table.js";

const { useEffect, useMemo, useRef, useState } = preactHooks;

export const PAGE_SIZE = 25;
// A browser needs seconds to lay out a payload of several megabytes. So a row shows only
// PREVIEW_LENGTH characters, and an opened payload at first shows only DETAILS_LENGTH.
const PREVIEW_LENGTH = 500;
const DETAILS_LENGTH = 50000;

export function Payload({ text, truncated }) {
  const [length, setLength] = useState(DETAILS_LENGTH);
  const formatted = useMemo(() => indent(text.slice(0, length)), [text, length]);
  return html`
    <${Code} text=${text} shown=${formatted} />
    ${truncated && html`<p class="muted">Only the first 8 KiB are shown and copied.</p>`}
    ${text.length > length &&
    html`<p class="actions muted">
      <button onClick=${() => setLength(length * 4)}>Show more</button>
      ${format.count(length)} of ${format.count(text.length)} characters are shown. Copy takes them all.
    </p>`}
  `;
}

const rowPayload = (row) => html`<${Payload} text=${row.payload} truncated=${row.truncated} />`;

// RecordTable is a Table whose last column is the payload. Choosing a payload opens a panel with
// `payload(row)`, `facts(row)` and `actions(row)`.
export function RecordTable({ columns, rowKey, payload = rowPayload, facts, actions, ...table }) {
  const [open, setOpen] = useState();
  const isOpen = (row) => rowKey(row) === open;
  const preview = (row) => row.payload.slice(0, PREVIEW_LENGTH);
  const opener = {
    label: "Payload",
    fills: true,
    wide: true,
    value: preview,
    cell: (row) => html`
      <button class="opener" aria-expanded=${isOpen(row)} onClick=${() => setOpen(isOpen(row) ? null : rowKey(row))}>
        <code class="payload">${breakAfter(",", preview(row))}</code>
      </button>
    `,
  };
  const details = (row) => isOpen(row) && html`
    <div class="record">
      <div>${payload(row)}</div>
      <div><${Facts} items=${facts(row)} />${actions && html`<p class="actions">${actions(row)}</p>`}</div>
    </div>
  `;
  return html`<${Table} columns=${[...columns, opener]} rowKey=${rowKey} details=${details} ...${table} />`;
}

// useBrowsing remembers which page of a list is shown. Each page has a cursor, which holds the
// query parameters that load the page. The list returns to its first page when `params` changes or
// `restart` is called.
export function useBrowsing(params) {
  const [restarts, setRestarts] = useState(0);
  const [state, setState] = useState({});
  const search = JSON.stringify([params, restarts]);
  const cursors = state.search === search ? state.cursors : [];
  // An age such as "15m" is converted to a time only once. Otherwise each rendering would request a
  // different time.
  const times = useMemo(() => ({ from: format.parseTime(params.from), to: format.parseTime(params.to) }), [search]);
  return {
    search,
    times,
    cursor: cursors.at(-1),
    restart: () => setRestarts(restarts + 1),
    forward: (cursor) => setState({ search, cursors: [...cursors, cursor] }),
    back: () => setState({ search, cursors: cursors.slice(0, -1) }),
  };
}

// Filters is a form whose fields are parameters of the page's address.
export function Filters({ page, params, fields, onSubmit }) {
  const form = useRef();
  useEffect(() => form.current.reset(), [JSON.stringify(params)]);
  function submit(event) {
    event.preventDefault();
    location.assign(link(page, { ...params, ...Object.fromEntries(new FormData(form.current)) }));
    onSubmit();
  }
  return html`
    <form class="fields" ref=${form} onSubmit=${submit}>
      ${fields.map((field) => html`<${Field} ...${field} defaultValue=${params[field.name] ?? ""} />`)}
      <button>Show</button>
    </form>
  `;
}

// RecordPage shows a result of useMessages. The request must ask for PAGE_SIZE + 1 messages,
// because the extra message shows that there is a next page. `after(rows)` returns the cursor of
// the next page.
export function RecordPage({ result, browsing, after, summary, empty, ...table }) {
  if (!result.data || result.error) return html`<${Pending} result=${result} />`;
  const { messages, cut } = result.data;
  const rows = messages.slice(0, PAGE_SIZE);
  const more = rows.length > 0 && (cut || messages.length > PAGE_SIZE);
  const paged = more || browsing.cursor;
  return html`
    ${rows.length > 0 ? html`<${RecordTable} rows=${rows} ...${table} />` : html`<${Empty}>${empty}<//>`}
    ${paged &&
    html`<${Pager} text="${summary(rows)}. Sorting affects only this page."
      onPrevious=${browsing.cursor ? browsing.back : undefined}
      onNext=${more && !result.stale ? () => browsing.forward(after(rows)) : undefined} />`}
  `;
}
