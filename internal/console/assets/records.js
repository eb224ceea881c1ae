// The parts of a list with payloads. The pages for a window, for a queue's messages and for dead
// letters use them.

import { link, useRemembered } from "./api.js";
import { Code, Facts, Field, Name, Outdated, Pager, Pending, breakAfter, html } from "./components.js";
import * as format from "./format.js";
import { parseKafka } from "./kafka.js";
import { indent, unescapeText } from "./payload.js";
import { Table } from "./table.js";

const { useLayoutEffect, useMemo, useRef, useState } = preactHooks;

export const PAGE_SIZE = 25;
// A browser needs seconds to lay out a payload of several megabytes. So a row shows only
// PREVIEW_LENGTH characters, and an opened payload at first shows only DETAILS_LENGTH.
const PREVIEW_LENGTH = 500;
const DETAILS_LENGTH = 50000;
const MAX_HEADERS = 100;

// A browser lays out one block of text at once, and needs minutes for a megabyte with many emoji. So
// a long text is cut into blocks of this length, and only the blocks in view are laid out.
const BLOCK_LENGTH = 2000;

// cut returns the beginning of a text. It does not split a surrogate pair.
const cut = (text, length) => text.slice(0, text.codePointAt(length - 1) > 0xffff ? length + 1 : length);

// inBlocks cuts a text after a line if it can, because the end of a block always looks like one.
function inBlocks(text) {
  const blocks = [];
  for (let start = 0; start < text.length; start += blocks.at(-1).length) {
    const block = cut(text.slice(start, start + BLOCK_LENGTH + 1), BLOCK_LENGTH);
    const isLast = start + block.length === text.length;
    blocks.push(isLast ? block : block.slice(0, block.lastIndexOf("\n") + 1) || block);
  }
  return blocks.length > 1 ? blocks.map((block) => html`<span class="block">${block}</span>`) : text;
}

const plainText = (text) => inBlocks(format.visibleLines(text));

// prettyJSON indents JSON text. Unless the text or one of its lines is long, it also colours names and
// strings.
function prettyJSON(text) {
  const indented = indent(text);
  if (text.length > DETAILS_LENGTH || indented.split("\n").some((line) => line.length > BLOCK_LENGTH)) {
    return inBlocks(indented);
  }
  const parts = indented.split(/("(?:[^"\\]|\\.)*"?)/s);
  const kind = (i) => (parts[i + 1].startsWith(":") ? "json-name" : "json-string");
  return parts.map((part, i) => (i % 2 ? html`<span class=${kind(i)}>${part}</span>` : part));
}

// LongText shows the beginning of a text, as `layout` formats it.
function LongText({ text, layout }) {
  const [length, setLength] = useState(DETAILS_LENGTH);
  const formatted = useMemo(() => layout(cut(text, length)), [text, length, layout]);
  return html`
    <${Code} text=${text} shown=${formatted} />
    ${text.length > length &&
    html`<p class="actions muted">
      <button onClick=${() => setLength(length * 4)}>Show more</button>
      ${format.count(length)} of ${format.count(text.length)} characters are shown. Copy takes them all.
    </p>`}
  `;
}

const readableJSON = (text) => prettyJSON(unescapeText(text));

// JSONText shows JSON as it is stored. If it has escapes for letters, a button shows the letters.
function JSONText({ text }) {
  const [readable, setReadable] = useState(false);
  const hasEscapes = useMemo(() => unescapeText(text) !== text, [text]);
  const label = readable ? "Show the escapes" : "Show readable text";
  return html`
    <${LongText} text=${text} layout=${readable ? readableJSON : prettyJSON} />
    ${hasEscapes && html`<p><button onClick=${() => setReadable(!readable)}>${label}</button></p>`}
  `;
}

// Kind marks a part of a Kafka record whose text alone would mislead: hex, empty, null or tombstone.
const Kind = ({ of: { kind } }) => kind !== "json" && kind !== "text" && html`<span class="tag">${kind}</span>`;

function Bytes({ of: bytes }) {
  const shown = bytes.text.length > PREVIEW_LENGTH ? `${bytes.text.slice(0, PREVIEW_LENGTH)}…` : bytes.text;
  return html`<${Kind} of=${bytes} />${shown && html`<code><${Name} text=${shown} /></code>`}`;
}

function KafkaRecord({ record: { timestamp, key, headers, value } }) {
  const lines = headers.slice(0, MAX_HEADERS).map((h) => html`
    <p><span class="muted"><${Bytes} of=${h.name} />:</span> <${Bytes} of=${h.value} /></p>
    ${h.value.text.length > PREVIEW_LENGTH &&
    html`<details>
      <summary>The whole header</summary><${LongText} text=${h.value.text} layout=${inBlocks} />
    </details>`}
  `);
  if (headers.length > MAX_HEADERS) lines.push(`and ${format.count(headers.length - MAX_HEADERS)} more`);
  const absent = value.kind === "cut off" ? "Too long for this list" : "None";

  return html`
    <${Facts}
      items=${[
        ["Key", html`<${Bytes} of=${key} />`],
        ["Headers", lines.length > 0 ? lines : absent],
        ["Produced", timestamp],
        ["Value", html`<span class="tag">${value.kind}</span>`],
      ]}
    />
    ${value.text && html`<${value.kind === "json" ? JSONText : LongText} text=${value.text} layout=${plainText} />`}
  `;
}

// Payload shows an opened payload. A Kafka record can also be shown as it is stored.
export function Payload({ text, truncated }) {
  const [raw, setRaw] = useState(false);
  const record = useMemo(() => parseKafka(text, truncated), [text]);
  return html`
    ${record && !raw ? html`<${KafkaRecord} record=${record} />` : html`<${JSONText} text=${text} />`}
    ${truncated && html`<p class="muted">Only the first 8 KiB are shown and copied.</p>`}
    ${record && html`<p><button onClick=${() => setRaw(!raw)}>Show the ${raw ? "record" : "envelope"}</button></p>`}
  `;
}

// A table is rendered with each poll, so it remembers the Kafka record of each row.
const kafkaRecords = new WeakMap();

function kafkaOf(row) {
  if (!kafkaRecords.has(row)) kafkaRecords.set(row, parseKafka(row.payload, row.truncated));
  return kafkaRecords.get(row);
}

const KEY_COLUMN = {
  label: "Key",
  value: (row) => kafkaOf(row)?.key.text,
  cell: (row) => (kafkaOf(row) ? html`<${Bytes} of=${kafkaOf(row).key} />` : html`<span class="muted">–</span>`),
};

function preview(row) {
  const value = kafkaOf(row)?.value ?? { kind: "json", text: row.payload };
  const start = value.text.slice(0, PREVIEW_LENGTH);
  const text = value.kind === "json" ? start : format.visibleLines(start);
  return html`<code class="payload"><${Kind} of=${value} />${breakAfter(",", text)}</code>`;
}

const rowPayload = (row) => html`<${Payload} text=${row.payload} truncated=${row.truncated} />`;

// RecordTable is a Table whose last column is the payload. Choosing a payload opens a panel with
// `payload(row)`, `facts(row)` and `actions(row)`. `onOpen` is told whether a panel is open.
export function RecordTable({ columns, rowKey, payload = rowPayload, facts, actions, onOpen, ...table }) {
  const [open, setOpen] = useState();
  const isOpen = (row) => rowKey(row) === open;
  function toggle(row) {
    onOpen?.(!isOpen(row));
    setOpen(isOpen(row) ? null : rowKey(row));
  }

  const hasKafka = table.rows.some(kafkaOf);
  const opener = {
    label: hasKafka ? "Value" : "Payload",
    fills: true,
    wide: true,
    cell: (row) => html`
      <button class="opener" aria-expanded=${isOpen(row)} onClick=${() => toggle(row)}>${preview(row)}</button>
    `,
  };
  const all = [...columns.filter((c) => !c.typed), hasKafka && KEY_COLUMN, ...columns.filter((c) => c.typed), opener];

  const details = (row) => isOpen(row) && html`
    <div class="record">
      <div>${payload(row)}</div>
      <div><${Facts} items=${facts(row)} />${actions && html`<p class="actions">${actions(row)}</p>`}</div>
    </div>
  `;
  return html`<${Table} columns=${all} rowKey=${rowKey} details=${details} ...${table} />`;
}

// useBrowsing remembers which page of a list is shown. Each page has a cursor, which holds the
// query parameters that load the page. The list returns to its first page when `params` changes or
// `restart` is called.
export function useBrowsing(params) {
  const [restarts, setRestarts] = useState(0);
  const [state, setState] = useRemembered("browsing", {});
  const filters = JSON.stringify(params);
  const search = `${filters} ${restarts}`;
  const cursors = state.filters === filters ? state.cursors : [];
  // An age such as "15m" is converted to a time only once. Otherwise each rendering would request a
  // different time.
  const times = useMemo(() => ({ from: format.parseTime(params.from), to: format.parseTime(params.to) }), [search]);
  return {
    search,
    times,
    cursor: cursors.at(-1),
    hasPaged: state.filters === filters,
    restart() {
      setState({});
      setRestarts(restarts + 1);
    },
    forward: (cursor) => setState({ filters, cursors: [...cursors, cursor] }),
    back: () => setState({ filters, cursors: cursors.slice(0, -1) }),
  };
}

// Filters is a form whose fields are parameters of the page's address.
export function Filters({ page, params, fields, onSubmit }) {
  const form = useRef();
  // useEffect would run after the form is shown, and erase what has been typed by then.
  useLayoutEffect(() => form.current.reset(), [JSON.stringify(params)]);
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

// RecordPage shows a result of useMessages. `after(rows)` returns the cursor of the next page.
// `empty` is shown if the whole list is empty.
export function RecordPage({ result, browsing, after, summary, empty, ...table }) {
  // The number of rows says nothing about the next page: the broker leaves out rows that are removed meanwhile.
  const { messages: rows, cut, next } = result.data ?? {};
  const more = cut || next;
  const isEmpty = rows?.length === 0;
  // The rows of a later page may be gone, while the earlier pages still have theirs.
  useLayoutEffect(() => {
    if (isEmpty && !more && !result.stale && browsing.cursor) browsing.back();
  });
  // If another page fails to load, the rows stay, so that the pager stays where it was clicked.
  const lacksRows = !result.data || (result.error && (isEmpty || !browsing.hasPaged));
  if (lacksRows || (isEmpty && (more || result.stale || browsing.cursor))) {
    return html`<${Pending} result=${result} />`;
  }
  if (isEmpty) return empty;

  const paged = more || browsing.cursor || result.error;
  const text = result.stale ? "Loading…" : `${summary(rows)}. Sorting affects only this page.`;
  return html`
    <${RecordTable} rows=${rows} ...${table} />
    <${Outdated} result=${result} />
    ${paged &&
    html`<${Pager} text=${text} onPrevious=${browsing.cursor ? browsing.back : undefined}
      onNext=${more && !result.stale ? () => browsing.forward(after(rows)) : undefined} />`}
  `;
}
