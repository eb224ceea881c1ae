import { getView, link, useMessages } from "./api.js";
import { Alert, Badge, Card, Empty, Heading, Name, Pending, groupName, html } from "./components.js";
import * as format from "./format.js";
import { Filters, PAGE_SIZE, Payload, RecordTable, useBrowsing } from "./records.js";

const { useEffect, useState } = preactHooks;

const STATUSES = { pending: ["none", "Pending"], processing: ["busy", "Leased"], completed: ["ok", "Passed"] };
STATUSES.stored = ["none", "Stored"]; // no group reads the partition
// One request examines a limited number of messages. A search sends up to MAX_REQUESTS requests,
// and then waits for the user.
const MAX_REQUESTS = 5;

const EMPTY_LIST = { columns: [], messages: [], examined: 0, unreadable: 0 };

// extend adds a response to a list. Columns may be added between two responses, so each message
// keeps its values by name.
function extend(list, page) {
  const byName = (values) => new Map(values.map((value, i) => [page.columns[i].name, value]));
  return {
    ...list,
    ...page,
    next: page.next,
    messages: [...list.messages, ...page.messages.map((m) => ({ ...m, values: byName(m.values) }))],
    examined: list.examined + page.examined,
    unreadable: list.unreadable + page.unreadable,
  };
}

// useList loads about PAGE_SIZE messages, and as many again with each call of `more`.
function useList(query) {
  const [state, setState] = useState({ busy: true });
  const [round, setRound] = useState(0);
  useEffect(() => {
    let active = true;
    async function load(list) {
      const wanted = (list?.messages.length ?? 0) + PAGE_SIZE;
      try {
        for (let sent = 1, busy = true; busy && active; sent++) {
          list = extend(list ?? EMPTY_LIST, await getView("messages", { ...query, cursor: list?.next }));
          busy = Boolean(list.next) && list.messages.length < wanted && sent < MAX_REQUESTS;
          setState({ list, busy });
        }
      } catch (error) {
        setState({ list, error });
      }
    }
    load(state.list);
    return () => (active = false);
  }, [round]);
  function more() {
    setState({ list: state.list, busy: true });
    setRound(round + 1);
  }
  return { ...state, more };
}

function groupsText({ count, names = [] }) {
  const more = count > names.length ? ` and ${format.count(count - names.length)} more` : "";
  return format.visible(names.map(groupName).join(", ")) + more;
}

const facts = (m) => [
  ["Partition", format.visible(m.partition)],
  ["Timestamp", m.createdAt],
  ["Transaction ID", format.visible(m.transactionId)],
  m.producerSub && ["Producer", format.visible(m.producerSub)],
  m.traceId && ["Trace ID", m.traceId],
  m.waitingFor.count > 0 && ["Waiting for", groupsText(m.waitingFor)],
  m.passedBy.count > 0 && ["Passed by", groupsText(m.passedBy)],
];

// WholePayload loads a payload of which the list has only the beginning.
function WholePayload({ queue, message: m }) {
  const query = { queue, partition: m.partition, fromOffset: m.offset, from: m.createdAt, limit: 1 };
  const result = useMessages("messages", query);
  if (!result.data) return html`<${Pending} result=${result} />`;
  const whole = result.data.messages.find(({ offset, createdAt }) => offset === m.offset && createdAt === m.createdAt);
  if (whole) return html`<${Payload} text=${whole.payload} />`;
  return html`<p class="attention">The broker no longer stores this message.</p>
    <${Payload} text=${m.payload} truncated />`;
}

// typedColumn shows the text that the broker has made of each value. Only sorting converts the text.
function typedColumn({ name, type }) {
  const toNumber = { long: BigInt, double: Number }[type];
  function cell(m) {
    const value = m.values.get(name);
    if (!value) return html`<span class="muted" title="The column was added after this row was loaded">–</span>`;
    if (value.mismatch) {
      return html`<span title="The value is not a ${type}, so the column is NULL">
        <${Badge} tone="warning">Mismatch<//>
      </span>`;
    }
    if (value.text === null) return html`<i class="muted">NULL</i>`;
    return type === "string" ? html`<${Name} text=${value.text} />` : value.text;
  }
  function value(m) {
    const text = m.values.get(name)?.text;
    return text && toNumber ? toNumber(text) : text;
  }
  return { label: name, key: `typed ${name}`, numeric: Boolean(toNumber), typed: true, value, cell };
}

// summary says what the list has, and how far a search has looked.
function summary({ messages, examined, examinedTo, unreadable, next }, { search, order }) {
  const [direction, rest] = order === "oldest" ? ["up", "Newer"] : ["back", "Older"];
  const found = messages.length === 0 ? "No match" : `${format.count(messages.length)} found`;
  const reach = next && examinedTo ? `, ${direction} to ${format.time(examinedTo)} UTC` : "";
  return [
    search ? `${found} in ${format.plural(examined, "message")}${reach}.` : `${format.plural(examined, "message")}.`,
    search && next && `${rest} messages have not been searched.`,
    unreadable > 0 && `Left out: ${format.plural(unreadable, "message")} that no node can read.`,
    !next && (search ? "The search has reached the end." : "This is the end of the list."),
  ].filter(Boolean).join(" ");
}

function removedText({ removedBefore, removedBelow }) {
  const offsets = removedBelow ? `, and with them the offsets below ${removedBelow} of this partition` : "";
  return `Retention has removed the messages before ${format.time(removedBefore)} UTC${offsets}.`;
}

function List({ query }) {
  const { queue, search, order } = query;
  const { list, busy, error, more } = useList(query);
  if (!list) return html`<${Pending} result=${{ error }} />`;
  const columns = [
    { label: "Time (UTC)", value: (m) => m.createdAt, cell: (m) => format.time(m.createdAt) },
    {
      label: "Partition",
      value: (m) => m.partition,
      cell: (m) => html`
        <a href=${link("messages", { queue, partition: m.partition, offset: String(m.offset) })}>
          <${Name} text=${m.partition} />
        </a>
      `,
    },
    { label: "Offset", numeric: true, value: (m) => m.offset },
    {
      label: "Status",
      value: (m) => STATUSES[m.status][1],
      cell: (m) => html`<${Badge} tone=${STATUSES[m.status][0]}>${STATUSES[m.status][1]}<//>`,
    },
    ...list.columns.map(typedColumn),
  ];
  const payload = (m) =>
    m.truncated ? html`<${WholePayload} queue=${queue} message=${m} />` : html`<${Payload} text=${m.payload} />`;
  // The plain list of the newest messages just ends where retention begins. Any other list may lack
  // messages that the user has asked for, and gets a warning.
  const lacks = order === "oldest" || query.from || query.fromOffset || ((search || query.to) && !list.next);
  const removed = list.removedBefore && removedText(list);
  const label = search ? "Search further" : `Show ${order === "oldest" ? "newer" : "older"}`;
  const onMore = list.next && !busy ? more : undefined;
  return html`
    ${removed && lacks && html`<p class="body attention" id="removed">${removed}</p>`}
    ${list.messages.length > 0
      ? html`<${RecordTable} rows=${list.messages} ...${{ columns, facts, payload }}
          rowKey=${(m) => `${m.createdAt} ${m.offset} ${m.partition}`} />`
      : !search && html`<${Empty}>The broker stores no such message.<//>`}
    ${error && html`<div class="body"><${Alert} error=${error} /></div>`}
    <footer>
      <span role="status">${summary(list, query)} ${!lacks && !list.next && removed}</span>
      <button aria-disabled=${!onMore} onClick=${onMore}>${busy ? "Reading…" : label}</button>
    </footer>
  `;
}

// MessagesPage browses the log of a queue. Reading leases nothing and moves no group.
export function MessagesPage({ params }) {
  const { queue = "", partition, offset } = params;
  const browsing = useBrowsing(params);
  // A list that has a starting point begins there.
  const usual = offset || params.from ? "oldest" : "newest";
  const order = params.order ?? usual;
  const query = { queue, partition, fromOffset: offset, ...browsing.times, order, search: params.search?.trim() };
  const fields = [
    { name: "search", id: "search", label: "Payload contains", placeholder: "Any text (press /)" },
    { name: "partition", label: "Partition", placeholder: "All" },
    { name: "offset", label: "From offset", placeholder: partition ? "Any" : "Needs a partition", pattern: "\\d+" },
    { name: "from", label: "From time (UTC)", placeholder: format.TIME_EXAMPLE },
    { name: "to", label: "Before time (UTC)", placeholder: format.TIME_EXAMPLE },
  ];
  const other = order === "oldest" ? "newest" : "oldest";
  const reversed = link("messages", { ...params, order: other !== usual && other });
  const reverse = html`<a class="button" href=${reversed}>Show ${other} first</a>`;
  return html`
    <${Heading} queue=${queue} title="Messages" />
    <${Card} id="messages" title="Stored messages, ${order} first" actions=${reverse}>
      <${Filters} page="messages" params=${params} fields=${fields} onSubmit=${browsing.restart} />
      ${offset && !partition
        ? html`<${Empty}>Each partition has its own offsets: enter a partition.<//>`
        : html`<${List} key=${browsing.search} query=${query} />`}
    <//>
  `;
}
