// The table that all pages use. No column is ever cut off.

import { currentRoute, link, useRemembered } from "./api.js";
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

// breakLabel lets a heading wrap after underscores, and after 32 other characters.
const breakLabel = (label) =>
  label.match(/[^_]{1,32}_*|_+/gu)?.map((part, i) => html`${i > 0 && html`<wbr />`}${part}`);

// A stacked table shows this many typed columns at a time.
const STACKED_TYPED_COLUMNS = 4;

// useFit returns how a table must change to fit its container, because a table that scrolls
// sideways could cut 12,345 off at 12,3. It takes these steps, in order, until the table fits:
//
//   dense    the text gets smaller, headings wrap, and the column with `fills` gets a line of its own
//   typed    only this many typed columns are shown at a time
//   stacked  each row becomes a block of labelled values
//
// It starts again when the container's width or `key` changes.
function useFit(container, key) {
  const [width, setWidth] = useState(); // pixels
  const [state, setState] = useState({});
  useLayoutEffect(() => {
    const resize = new ResizeObserver(([entry]) => setWidth(entry.target.clientWidth));
    resize.observe(container.current);
    return () => resize.disconnect();
  }, []);
  const attempt = `${width} ${key}`;
  const fit = state.attempt === attempt ? state : { attempt, typed: Infinity };
  useLayoutEffect(() => {
    const element = container.current;
    if (fit.stacked || element.scrollWidth <= element.clientWidth) return;
    const edge = element.getBoundingClientRect().right;
    const headings = [...element.querySelectorAll("th.typed")];
    const typed = headings.slice(0, -1).filter((th) => th.getBoundingClientRect().right <= edge).length;
    if (!fit.dense) setState({ ...fit, dense: true });
    else if (typed > 0) setState({ ...fit, typed });
    else setState({ attempt, typed: STACKED_TYPED_COLUMNS, stacked: true });
  });
  return fit;
}

// Table shows rows. A column has these fields:
//
//   label       its heading
//   value(row)  what the table sorts by. Without it, the column does not sort
//   cell(row)   what the table shows; by default, the value
//   numeric     aligns right, and sorts the largest value first
//   key         the name of the sort order; by default, the label. If the server sorts, `value` is
//               not needed
//   typed       marks a typed column. If they do not all fit (useFit), buttons move through them
//   fills       marks the last column, which takes the width that the other columns leave
//   wide        takes a whole line, without its label, if rows are stacked
//
// If the server sorts, `order` is { sort, reverse } and `onOrder` changes it. Otherwise the table
// sorts its rows itself, and shows `pageSize` rows at a time. A new `search` begins at the first page.
// `details(row)` may return content to show below a row. With `fixed`, the rows keep their order.
export function Table({ columns: all, rows, rowKey, details, order, onOrder, fixed, search, pageSize = Infinity }) {
  const container = useRef();
  const [starts, setStarts] = useState([0]); // the first typed column of this page and of earlier pages
  const first = starts.at(-1);
  const fit = useFit(container, `${all.length} ${first}`);
  const typed = all.filter((c) => c?.typed);
  const shownTyped = typed.slice(first, first + fit.typed);
  const columns = all.filter((c) => c && (!c.typed || shownTyped.includes(c)));
  const below = fit.dense && columns.find((c) => c.fills);
  const inline = columns.filter((c) => c !== below);
  const [own, setOwn] = useRemembered(`table ${all.find(Boolean).label}`, {}); // the order and the page
  const { sort, reverse } = order ?? own;
  const keyOf = (column) => column.key ?? column.label;
  const sorted = order ? rows : sortRows(rows, all.find((c) => c && keyOf(c) === sort), reverse);
  const offset = own.search === search && own.offset < rows.length ? own.offset : 0;
  const shown = sorted.slice(offset, offset + pageSize);

  // The first click sorts, the second reverses, and the third returns to the original order.
  function toggle(column) {
    let next = { sort: keyOf(column) };
    if (sort === next.sort) next = reverse ? {} : { sort, reverse: true };
    (onOrder ?? setOwn)(next);
  }
  const classes = (column) => ["numeric", "typed", "fills", "wide"].filter((name) => column[name]).join(" ");
  const sorts = (column) => !fixed && (rows.length > 1 || sort) && (order || column.value);
  function heading(column) {
    if (!sorts(column)) return html`<th class=${classes(column)}>${breakLabel(column.label)}</th>`;

    const direction = Boolean(column.numeric) === Boolean(reverse) ? "ascending" : "descending";
    return html`
      <th class=${classes(column)} aria-sort=${keyOf(column) === sort ? direction : undefined}>
        <button onClick=${() => toggle(column)}>${breakLabel(column.label)}</button>
      </th>
    `;
  }
  function body(row) {
    const content = (c) => (c.cell ?? c.value)(row);
    const cell = (c) => html`<td class=${classes(c)} data-label=${c.label}>${content(c)}</td>`;
    const line = (name, children) =>
      html`<tr class=${name}><td class="wide" colspan=${inline.length}>${children}</td></tr>`;
    const more = details?.(row);
    return html`
      <${preact.Fragment} key=${rowKey(row)}>
        <tr>${inline.map(cell)}</tr>
        ${below && line("below", content(below))}
        ${more && line("details", more)}
      <//>
    `;
  }
  const end = first + shownTyped.length;
  return html`
    ${shownTyped.length < typed.length &&
    html`<p class="actions typed-pager">
      <span class="muted">Typed columns ${first + 1}–${end} of ${typed.length}</span>
      <button aria-disabled=${first === 0} onClick=${() => first > 0 && setStarts(starts.slice(0, -1))}>
        Previous columns
      </button>
      <button aria-disabled=${end === typed.length} onClick=${() => end < typed.length && setStarts([...starts, end])}>
        Next columns
      </button>
    </p>`}
    <div class=${["table", fit.dense && "dense", fit.stacked && "stacked"].filter(Boolean).join(" ")} ref=${container}>
      <table>
        <thead><tr>${inline.map(heading)}</tr></thead>
        <tbody>${shown.map(body)}</tbody>
      </table>
    </div>
    <${OffsetPager} offset=${offset} limit=${pageSize} total=${rows.length}
      onOffset=${(next) => setOwn({ sort, reverse, search, offset: next })} />
  `;
}

// numberColumn returns a column that shows each value with one of the functions of format.js.
export const numberColumn = (label, value, show = format.count) =>
  ({ label, value, numeric: true, cell: (row) => show(value(row)) });

// lagColumns returns the columns for a group's lag, and for the age of its oldest message.
export function lagColumns(lag, seconds) {
  const age = (g) => (lag(g) ? seconds(g) : null);
  return [
    { ...numberColumn("Lag", lag), cell: (g) => format.lag(lag(g), g) },
    { ...numberColumn("Oldest", age), cell: (g) => format.lagAge(age(g), g) },
  ];
}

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
// same rows. `pager` lacks the offset, which must be that of the rows in view, even after an error.
export function serverList(page, params, limit) {
  const { search, sort, reverse } = params;
  const offset = Number(params.offset) || 0;
  const update = (changes) => location.replace(link(page, { ...params, offset: 0, ...changes }));
  return {
    query: { search, sort, reverse, offset, limit },
    table: { order: { sort, reverse }, onOrder: (next) => update({ sort: next.sort, reverse: next.reverse }) },
    pager: { limit, onOffset: (next) => update({ offset: next }) },
    // `params` follows the address with a delay, so it could overwrite a key just pressed.
    searchField: (label) => html`
      <input id="search" type="search" aria-label=${label} placeholder="${label} (press /)"
        value=${currentRoute().params.search ?? ""} onInput=${(event) => update({ search: event.target.value })} />
    `,
  };
}
