import { POLL_INTERVAL_MS, getView, isFinal, link, restAfter, useMessages } from "./api.js";
import { Alert, Badge, Card, Empty, Name, Pending, groupName, html } from "./components.js";
import * as format from "./format.js";
import { Filters, PAGE_SIZE, Payload, RecordTable, useBrowsing } from "./records.js";

const { useEffect, useState } = preactHooks;

const STATUSES = { pending: ["none", "Pending"], processing: ["busy", "Leased"], completed: ["ok", "Passed"] };
STATUSES.stored = ["none", "Stored"]; // no group reads the partition
// One request examines a limited number of messages. A search sends up to MAX_REQUESTS requests,
// and then waits for the user.
const MAX_REQUESTS = 5;
const LIVE_ROWS = 100;
const LIVE_INTERVAL_MS = 1000;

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
    deadLettersPartial: list.deadLettersPartial || page.deadLettersPartial,
  };
}

// useList loads about PAGE_SIZE messages, and as many again with each call of `more`. It tries
// again after an error, and while a list without a search is empty.
function useList(query) {
  const [state, setState] = useState({ busy: true });
  const [round, setRound] = useState(0);
  useEffect(() => {
    let timer;
    let active = true;
    function retry(list) {
      if (active) timer = setTimeout(document.hidden ? retry : load, POLL_INTERVAL_MS, list);
    }
    async function load(list) {
      const wanted = (list?.messages.length ?? 0) + PAGE_SIZE;
      try {
        for (let sent = 1, busy = true; busy && active; sent++) {
          list = extend(list ?? EMPTY_LIST, await getView("messages", { ...query, cursor: list?.next }));
          busy = Boolean(list.next) && list.messages.length < wanted && sent < MAX_REQUESTS;
          setState({ list, busy });
        }
        if (!query.search && !list.next && list.messages.length === 0) retry();
      } catch (error) {
        setState({ list, error });
        if (!isFinal(error)) retry(list);
      }
    }
    load(state.list);
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [round]);
  function more() {
    setState({ list: state.list, busy: true });
    setRound(round + 1);
  }
  return { ...state, more };
}

// justAfter returns the time one microsecond after a timestamp of the broker.
function justAfter(iso) {
  const micros = Number(iso.slice(23, 26)) + 1;
  const date = new Date(Date.parse(`${iso.slice(0, 23)}Z`) + Math.floor(micros / 1000));
  return date.toISOString().replace("Z", `${String(micros % 1000).padStart(3, "0")}Z`);
}

// advance adds what has arrived to a live list, which has the newest `limit` messages before
// `live.end`. A push gets a later timestamp than all earlier pushes, so that one time is the
// position in all partitions.
//
// The list never has a hole. If advance cannot read back to `live.end`, it drops the old rows, and
// `skipped` gets the range of times with the messages that were never shown. `removedBefore` is set
// once retention has overtaken the list.
async function advance(live, { queue, partition, search }, limit) {
  const from = live?.end;
  const newest = await getView("messages", { queue, partition, from }); // a search does not tell where the log ends
  const end = newest.messages.length > 0 ? justAfter(newest.messages[0].createdAt) : from;
  const read = (cursor) => getView("messages", { queue, partition, search, from, to: end, cursor });

  let list = extend(EMPTY_LIST, search && end !== from ? await read() : newest);
  for (let sent = 1; live && list.next && list.messages.length < limit && sent < MAX_REQUESTS; sent++) {
    list = extend(list, await read(list.next));
  }

  const messages = list.messages.slice(0, limit);
  const overflows = list.messages.length > limit;
  const next = { ...live, messages, end };
  if (!live) return next;

  next.removedBefore = list.removedBefore ?? live.removedBefore;
  if (!list.next && !overflows && list.unreadable === 0) {
    return list.removedBefore ? next : { ...next, messages: [...messages, ...live.messages].slice(0, limit) };
  }

  const last = overflows ? messages.at(-1).createdAt : list.next && list.examinedTo;
  return { ...next, skipped: { from, ...live.skipped, to: last ? justAfter(last) : end } };
}

// useLive follows a queue while the tab is visible. After a pause or an error, it continues where it
// has stopped.
function useLive(query, limit, paused) {
  const [state, setState] = useState({});
  useEffect(() => {
    let { live } = state;
    let timer;
    let active = true;
    async function poll() {
      const started = performance.now();
      let failed;
      try {
        if (!live || !document.hidden) live = await advance(live, query, limit);
        if (active) setState({ live });
      } catch (error) {
        failed = true;
        if (active) setState({ live, error });
      }
      if (active) timer = setTimeout(poll, Math.max(LIVE_INTERVAL_MS, restAfter(started, failed)));
    }

    if (!paused) poll();
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [paused]);
  return state;
}

function groupsText({ count, names = [] }) {
  const more = count > names.length ? ` and ${format.count(count - names.length)} more` : "";
  return format.visible(names.map(groupName).join(", ")) + more;
}

const liveFacts = (m) => [
  ["Partition", format.visible(m.partition)],
  ["Timestamp", m.createdAt],
  ["Transaction ID", format.visible(m.transactionId)],
  m.producerSub && ["Producer", format.visible(m.producerSub)],
  m.traceId && ["Trace ID", m.traceId],
];

const letterLink = (queue, letter, content) =>
  html`<a href=${link("dead-letters", { queue, id: letter.id })}>${content}</a>`;

const statusOf = (m) => (m.deadLetters ? ["warning", "Dead letter"] : STATUSES[m.status]);

function statusCell(queue, m) {
  const [tone, text] = statusOf(m);
  const badge = html`<${Badge} tone=${tone}>${text}<//>`;
  return m.deadLetters ? letterLink(queue, m.deadLetters[0], badge) : badge;
}

const facts = (queue, m) => [
  ...liveFacts(m),
  ...(m.deadLetters ?? []).map((d) => ["Dead letter of", letterLink(queue, d, format.visible(groupName(d.group)))]),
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
  const unscaled = (text) => BigInt(text.replace(".", "")); // all values of a decimal column have the same scale
  const toNumber = type.startsWith("decimal") ? unscaled : { long: BigInt, double: Number }[type];
  function cell(m) {
    const value = m.values.get(name);
    if (!value) return html`<span class="muted" title="The column was added after this row was loaded">–</span>`;
    if (value.mismatch) {
      return html`<span title="The value does not fit a ${type}, so the column is NULL">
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
function summary({ messages, examined, examinedTo, unreadable, deadLettersPartial, next }, { search, order }) {
  const [direction, rest] = order === "oldest" ? ["up", "Newer"] : ["back", "Older"];
  const found = messages.length === 0 ? "No match" : `${format.count(messages.length)} found`;
  const reach = next && examinedTo ? `, ${direction} to ${format.time(examinedTo)} UTC` : "";
  return [
    search ? `${found} in ${format.plural(examined, "message")}${reach}.` : `${format.plural(examined, "message")}.`,
    search && next && `${rest} messages have not been searched.`,
    unreadable > 0 && `Left out: ${format.plural(unreadable, "message")} that no node can read.`,
    deadLettersPartial && "The queue has too many dead letters to mark them all.",
    !next && (search ? "The search has reached the end." : "This is the end of the list."),
  ].filter(Boolean).join(" ");
}

// historyOf returns what the lake of a queue with a history is known to lack, as the end of a sentence.
// It returns nothing for a queue without a history, and for one that no sink mirrors any more.
function historyOf({ options = [], queue, skippedBefore } = {}) {
  const hasHistory = options.some((o) => o.name === "sinkHistoryDays" && o.value !== o.default);
  if (!hasHistory || !queue.mirror) return undefined;

  const lost = queue.mirror.recordsLost;
  const gaps = [
    lost > 0 && format.plural(lost, "lost record"),
    skippedBefore && `those before ${format.time(skippedBefore)} UTC`,
  ].filter(Boolean);
  return { except: gaps.length > 0 ? `, except for ${gaps.join(" and ")}` : "" };
}

// Removed says what has become of the messages that the log no longer has.
function Removed({ of: { removedBefore, removedBelow }, queue, history }) {
  const offsets = removedBelow ? `, and with them the offsets below ${removedBelow} of this partition` : "";
  const messages = `messages before ${format.time(removedBefore)} UTC${offsets}`;
  if (!history) return `Retention has removed the ${messages}.`;
  const lake = html`<a href=${link("lake", { queue })}>in the lake</a>`;
  return html`<span>The ${messages}${offsets && ","} are ${lake}${history.except}.</span>`;
}

// The automatic columns with the key and time of a Kafka record would repeat what the record shows.
const repeatsRecord = (c) => c.from === "envelope" && /^kafka_(timestamp|key|key_base64)$/.test(c.name);

// MessageTable shows a list. A live list reads each message only once, so it leaves out the status,
// which would soon be wrong.
function MessageTable({ queue, messages, typed = [], live, onOpen }) {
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
    !live && { label: "Status", value: (m) => statusOf(m)[1], cell: (m) => statusCell(queue, m) },
    ...typed.filter((c) => !repeatsRecord(c)).map(typedColumn),
  ].filter(Boolean);
  const payload = (m) =>
    m.truncated ? html`<${WholePayload} queue=${queue} message=${m} />` : html`<${Payload} text=${m.payload} />`;

  return html`<${RecordTable} rows=${messages} ...${{ columns, payload, onOpen }} fixed=${live}
    facts=${live ? liveFacts : (m) => facts(queue, m)}
    rowKey=${(m) => `${m.createdAt} ${m.offset} ${m.partition}`} />`;
}

function List({ query, history }) {
  const { queue, search, order } = query;
  const { list, busy, error, more } = useList(query);
  if (!list) return html`<${Pending} result=${{ error }} />`;

  // The plain list of the newest messages just ends where retention begins. Any other list may lack
  // messages that the user has asked for, and gets a warning.
  const lacks = order === "oldest" || query.from || query.fromOffset || ((search || query.to) && !list.next);
  const removed = list.removedBefore && html`<${Removed} of=${list} queue=${queue} history=${history} />`;
  const label = search ? "Search further" : `Show ${order === "oldest" ? "newer" : "older"}`;
  const onMore = list.next && !busy ? more : undefined;
  return html`
    ${removed && lacks && html`<p class=${history ? "body" : "body attention"} id="removed">${removed}</p>`}
    ${list.messages.length > 0
      ? html`<${MessageTable} queue=${queue} messages=${list.messages} typed=${list.columns} />`
      : !search && html`<${Empty}>The broker stores no such message.<//>`}
    ${error && html`<div class="body"><${Alert} error=${error} /></div>`}
    <footer>
      <span role="status">${summary(list, query)} ${!lacks && !list.next && removed}</span>
      <button aria-disabled=${!onMore} onClick=${onMore}>${busy ? "Reading…" : label}</button>
    </footer>
  `;
}

// LiveList follows a queue. Opening a message pauses the list, so that the message stays in view.
function LiveList({ query: { queue, partition, search }, history }) {
  const query = { queue, partition, search };
  const [paused, setPaused] = useState(false);
  const { live, error } = useLive(query, LIVE_ROWS, paused);
  if (!live) return html`<${Pending} result=${{ error }} />`;

  let [tone, text] = error ? ["error", "Retrying"] : ["ok", "Live"];
  if (paused) [tone, text] = ["none", "Paused"];
  return html`
    <p class="actions toolbar" id="live">
      <button onClick=${() => setPaused(!paused)}>${paused ? "Resume" : "Pause"}</button>
      <span role="status"><${Badge} tone=${tone}>${text}<//></span>
      ${live.skipped &&
      html`<span>
        The list could not keep up, and has skipped messages.${" "}
        <a href=${link("messages", { ...query, ...live.skipped })}>Show that period</a>
      </span>`}
      ${live.removedBefore && html`<span><${Removed} of=${live} queue=${queue} history=${history} /></span>`}
    </p>
    ${error && html`<div class="body"><${Alert} error=${error} /></div>`}
    ${live.messages.length > 0
      ? html`<${MessageTable} queue=${queue} messages=${live.messages} live
          onOpen=${(open) => open && setPaused(true)} />`
      : html`<${Empty}>Waiting for ${search ? "a match" : "messages"}…<//>`}
    <footer><span>The list keeps up to ${LIVE_ROWS} messages. Following consumes nothing.</span></footer>
  `;
}

// LatestMessages shows the newest messages of a queue. It stands still while a message is open.
export function LatestMessages({ queue, count }) {
  const [open, setOpen] = useState(false);
  const { live, error } = useLive({ queue }, PAGE_SIZE, open); // one request per poll

  let body = html`<${Pending} result=${{ error }} />`;
  if (live && !error) {
    body = live.messages.length > 0
      ? html`<${MessageTable} queue=${queue} messages=${live.messages.slice(0, count)} live onOpen=${setOpen} />`
      : html`<${Empty}>The broker stores no message of this queue.<//>`;
  }
  const follow = html`<a href=${link("messages", { queue, follow: true })}>Follow live</a>`;
  return html`<${Card} id="latest" title="Latest messages" actions=${follow}>${body}<//>`;
}

// MessagesTab browses or follows the log of a queue. Reading leases nothing and moves no group.
export function MessagesTab({ params, data }) {
  const { queue = "", partition, offset, search, follow } = params;
  const browsing = useBrowsing(params);
  // A list that has a starting point begins there.
  const usual = offset || params.from ? "oldest" : "newest";
  const order = params.order ?? usual;
  const query = { queue, partition, fromOffset: offset, ...browsing.times, order, search: search?.trim() };
  const fields = [
    { name: "search", id: "search", label: "Text or transaction ID", placeholder: "Search (press /)" },
    { name: "partition", label: "Partition", placeholder: "All" },
    { name: "offset", label: "From offset", placeholder: partition ? "Any" : "Needs a partition", pattern: "\\d+" },
    { name: "from", label: "From time (UTC)", placeholder: format.TIME_EXAMPLE },
    { name: "to", label: "Before time (UTC)", placeholder: format.TIME_EXAMPLE },
  ];

  const toggled = link("messages", { queue, partition, search, follow: !follow });
  const toggle = html`<a key="follow" class="button" href=${toggled}>${follow ? "Stop following" : "Follow live"}</a>`;
  const other = order === "oldest" ? "newest" : "oldest";
  const reversed = link("messages", { ...params, order: other !== usual && other });
  const reverse = html`<a class="button" href=${reversed}>Show ${other} first</a>`;
  const title = follow ? "Live messages, newest first" : `Stored messages, ${order} first`;

  return html`
    <${Card} id="messages" title=${title} actions=${[!follow && reverse, toggle]}>
      <${Filters} page="messages" params=${params} fields=${follow ? fields.slice(0, 2) : fields}
        onSubmit=${browsing.restart} />
      ${offset && !partition
        ? html`<${Empty}>Each partition has its own offsets: enter a partition.<//>`
        : html`<${follow ? LiveList : List} key=${browsing.search} query=${query} history=${historyOf(data)} />`}
    <//>
  `;
}
