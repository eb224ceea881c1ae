// The table that all pages use. Every column sorts, and no column is ever cut off.

import { link } from "./api.js";
import { Pager, html } from "./components.js";
import * as format from "./format.js";

const { useLayoutEffect, useRef, useState } = preactHooks;

// compareValues puts text in alphabetical order, and the largest number first.
function compareValues(column, a, b) {
  if (column.numeric) {
    const [x, y] = [a ?? -Infinity, b ?? -Infinity]; // may be of the type BigInt
    return Number(y > x) - Number(y < x);
  }
  return String(a ?? "").localeCompare(String(b ?? ""), "en", { numeric: true });
}

function sortRows(rows, column, reverse) {
  if (!column) return rows;
  return rows.toSorted((a, b) => (reverse ? -1 : 1) * compareValues(column, column.value(a), column.value(b)));
}

// useStacking reports whether a table is too wide for its container. The page then shows each row
// as a block of labelled values, because a table that scrolls sideways could cut 12,345 off at
// 12,3.
function useStacking(container) {
  const [available, setAvailable] = useState(Infinity); // pixels
  const [needed, setNeeded] = useState(0);
  useLayoutEffect(() => {
    const resize = new ResizeObserver(([entry]) => setAvailable(entry.target.clientWidth));
    resize.observe(container.current);
    return () => resize.disconnect();
  }, []);
  const stacked = needed > available;
  useLayoutEffect(() => {
    const { clientWidth, scrollWidth } = container.current;
    if (stacked || scrollWidth <= clientWidth) return;
    setAvailable(clientWidth);
    setNeeded(scrollWidth);
  });
  return stacked;
}

// Table shows rows. A column has these fields:
//
//   label       its heading
//   value(row)  what the table sorts by
//   cell(row)   what the table shows; by default, the value
//   numeric     aligns right, and sorts the largest value first
//   key         the name of the sort order; by default, the label. If the server sorts, `value` is
//               not needed
//   typed       marks the heading as the name of a typed column
//   bare, wide  hide the label if rows are stacked (useStacking); `wide` also takes a whole line
//
// If the server sorts, `order` is { sort, reverse } and `onOrder` changes it. Otherwise the table
// sorts its rows itself, and shows `pageSize` rows at a time. `details(row)` may return content to
// show below a row.
export function Table({ columns: all, rows, rowKey, details, order, onOrder, pageSize = Infinity }) {
  const columns = all.filter(Boolean);
  const container = useRef();
  const stacked = useStacking(container);
  const [ownOrder, setOwnOrder] = useState({});
  const [wantedOffset, setOffset] = useState(0);
  const { sort, reverse } = order ?? ownOrder;
  const keyOf = (column) => column.key ?? column.label;
  const sorted = order ? rows : sortRows(rows, columns.find((c) => keyOf(c) === sort), reverse);
  const offset = wantedOffset < rows.length ? wantedOffset : 0;
  const shown = sorted.slice(offset, offset + pageSize);

  // The first click sorts, the second reverses, and the third returns to the original order.
  function toggle(column) {
    let next = { sort: keyOf(column) };
    if (sort === next.sort) next = reverse ? {} : { sort, reverse: true };
    (onOrder ?? setOwnOrder)(next);
    setOffset(0);
  }
  const classes = (column) => ["numeric", "typed", "bare", "wide"].filter((name) => column[name]).join(" ");
  function heading(column) {
    const direction = Boolean(column.numeric) === Boolean(reverse) ? "ascending" : "descending";
    return html`
      <th class=${classes(column)} aria-sort=${keyOf(column) === sort ? direction : undefined}>
        <button onClick=${() => toggle(column)}>${column.label}</button>
      </th>
    `;
  }
  function body(row) {
    const cell = (c) => html`<td class=${classes(c)} data-label=${c.label}>${(c.cell ?? c.value)(row)}</td>`;
    const more = details?.(row);
    return html`
      <${preact.Fragment} key=${rowKey(row)}>
        <tr>${columns.map(cell)}</tr>
        ${more && html`<tr class="details"><td class="wide" colspan=${columns.length}>${more}</td></tr>`}
      <//>
    `;
  }
  return html`
    <div class=${stacked ? "table stacked" : "table"} ref=${container}>
      <table>
        <thead><tr>${columns.map(heading)}</tr></thead>
        <tbody>${shown.map(body)}</tbody>
      </table>
    </div>
    <${OffsetPager} offset=${offset} limit=${pageSize} total=${rows.length} onOffset=${setOffset} />
  `;
}

// numberColumn returns a column that shows each value with one of the functions of format.js.
export const numberColumn = (label, value, show = format.count) =>
  ({ label, value, numeric: true, cell: (row) => show(value(row)) });

// OffsetPager moves through `total` rows, up to `maxOffset`. It shows nothing if the rows fit on
// one page.
export function OffsetPager({ offset, limit, total, onOffset, maxOffset = Infinity }) {
  if (total <= limit && offset === 0) return null;
  const end = Math.min(offset + limit, total);
  const atLimit = end < total && end > maxOffset;
  const range = `${format.count(Math.min(offset + 1, end))}–${format.count(end)} of ${format.count(total)}`;
  return html`
    <${Pager}
      text=${atLimit ? `${range}. Search or sort to see the rest.` : range}
      onPrevious=${offset > 0 ? () => onOffset(Math.max(0, offset - limit)) : undefined}
      onNext=${end < total && !atLimit ? () => onOffset(end) : undefined}
    />
  `;
}

// serverList is for a list that the server searches, sorts and divides into pages. It keeps the
// search, the order and the offset in the browser's address, so that the back button returns to the
// same rows.
export function serverList(page, params, limit) {
  const { search, sort, reverse } = params;
  const offset = Number(params.offset) || 0;
  const update = (changes) => location.replace(link(page, { ...params, offset: 0, ...changes }));
  return {
    query: { search, sort, reverse, offset, limit },
    table: { order: { sort, reverse }, onOrder: (next) => update({ sort: next.sort, reverse: next.reverse }) },
    pager: { offset, limit, onOffset: (next) => update({ offset: next }) },
    // The field uses defaultValue and not value. The address changes asynchronously, so a value
    // from the address could overwrite a key that was just pressed.
    searchField: (label) => html`
      <input id="search" type="search" aria-label=${label} placeholder="${label} (press /)"
        defaultValue=${search ?? ""} onInput=${(event) => update({ search: event.target.value })} />
    `,
  };
}
