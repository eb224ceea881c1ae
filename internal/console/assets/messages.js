import { link, useMessages } from "./api.js";
import { Badge, Card, Heading, Name, groupName, html } from "./components.js";
import * as format from "./format.js";
import { Filters, PAGE_SIZE, RecordPage, useBrowsing } from "./records.js";

const EPOCH = "1970-01-01T00:00:00Z";
const STATUSES = { pending: ["none", "Pending"], processing: ["busy", "Leased"], completed: ["ok", "Passed"] };
const MAX_GROUPS = 5;

// groupsText names up to 5 groups. If `consumed` is true, it names groups that have moved past the
// message. Otherwise it names groups that have not.
function groupsText(message, consumed) {
  const names = message.consumerGroups.filter((g) => g.consumed === consumed).map((g) => groupName(g.name));
  const more = names.length > MAX_GROUPS ? ` and ${format.count(names.length - MAX_GROUPS)} more` : "";
  return format.visible(names.slice(0, MAX_GROUPS).join(", ")) + more;
}

function facts(m) {
  const waiting = groupsText(m, false);
  const passed = groupsText(m, true);
  return [
    ["Timestamp", m.createdAt],
    ["Transaction ID", format.visible(m.transactionId)],
    m.producerSub && ["Producer", format.visible(m.producerSub)],
    m.traceId && ["Trace ID", m.traceId],
    waiting && ["Waiting for", waiting],
    passed && ["Passed by", passed],
  ];
}

// MessagesPage browses the log of a queue, oldest first. Reading leases nothing and moves no group.
export function MessagesPage({ params }) {
  const { queue = "", partition, offset } = params;
  const browsing = useBrowsing(params);
  const start = { from: browsing.times.from ?? EPOCH, fromOffset: offset };
  const query = { queue, partition, limit: PAGE_SIZE + 1, ...start, ...browsing.cursor };
  const result = useMessages("messages", query, browsing.search);

  // All messages of a push have the same timestamp, and a page may end in the middle of a push. So
  // the next page begins at the last row's timestamp, and skips the messages that were already
  // shown.
  function after(rows) {
    const from = rows.at(-1).createdAt;
    const earlier = browsing.cursor?.from === from ? browsing.cursor.offset : 0;
    return { from, offset: earlier + rows.filter((m) => m.createdAt === from).length };
  }
  const columns = [
    { label: "Time (UTC)", bare: true, value: (m) => m.createdAt, cell: (m) => format.time(m.createdAt) },
    {
      label: "Partition",
      value: (m) => m.partition,
      cell: (m) => html`
        <a href=${link("messages", { queue, partition: m.partition, offset: m.offset })}>
          <${Name} text=${m.partition} />
        </a>
      `,
    },
    { label: "Offset", numeric: true, value: (m) => m.offset },
    {
      label: "Status",
      bare: true,
      value: (m) => STATUSES[m.status][1],
      cell: (m) => html`<${Badge} tone=${STATUSES[m.status][0]}>${STATUSES[m.status][1]}<//>`,
    },
  ];
  const fields = [
    { name: "partition", label: "Partition", placeholder: "All" },
    { name: "offset", label: "From offset", placeholder: partition ? "Oldest" : "Needs a partition", pattern: "\\d+" },
    { name: "from", label: "From time (UTC)", placeholder: format.TIME_EXAMPLE },
  ];
  const empty = offset && !partition ? "Each partition has its own offsets: enter a partition." : undefined;
  return html`
    <${Heading} queue=${queue} title="Messages" />
    <${Card} id="messages" title="Stored messages">
      <${Filters} page="messages" params=${params} fields=${fields} onSubmit=${browsing.restart} />
      ${result.data?.removedBefore &&
      html`<p class="body attention">
        Retention has removed the messages before ${format.time(result.data.removedBefore)} UTC.
      </p>`}
      <${RecordPage} result=${empty ? { data: { messages: [] } } : result} ...${{ browsing, after, columns, facts }}
        rowKey=${(m) => `${m.offset} ${m.partition}`} summary=${(rows) => format.plural(rows.length, "message")}
        empty=${empty ?? "The broker stores no such message. Retention may have removed it."} />
    <//>
  `;
}
