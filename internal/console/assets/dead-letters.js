import { link, post, useMessages, useView } from "./api.js";
import {
  Card, Confirm, Empty, GroupLink, Heading, Name, Notice, Pending, groupName, html, parseGroupName,
} from "./components.js";
import * as format from "./format.js";
import { Filters, PAGE_SIZE, RecordPage, useBrowsing } from "./records.js";

const { useState } = preactHooks;

const FIELDS = [
  { name: "queue", label: "Queue", placeholder: "All" },
  { name: "group", label: "Group", placeholder: "All" },
  { name: "from", label: "Failed from (UTC)", placeholder: format.TIME_EXAMPLE },
  { name: "to", label: "Failed before (UTC)", placeholder: format.TIME_EXAMPLE },
  { name: "id", label: "ID", placeholder: "Any" },
];

const messageLink = (queue, partition, offset) => link("messages", { queue, partition, offset: String(offset) });

const facts = (d) => [
  ["Error", html`<span class="lines">${format.visibleLines(d.errorMessage) || "–"}</span>`],
  ["Retries", format.count(d.retryCount)],
  ["Transaction ID", format.visible(d.transactionId)],
  ["ID", d.id],
  ["Queue", format.visible(d.queue)],
  ["Group", format.visible(groupName(d.consumerGroup))],
  ["Partition", format.visible(d.partition)],
];

const groupCell = (d) =>
  d.groupDeleted
    ? html`<${Name} text=${groupName(d.consumerGroup)} /> <span class="muted">(deleted)</span>`
    : html`<${GroupLink} queue=${d.queue} group=${d.consumerGroup} />`;

const Replayed = ({ response: { queue, partition, consumerGroup, replayedAs, allGroups } }) => html`
  <${Notice}>
    Replayed as${" "}
    <a href=${messageLink(queue, partition, replayedAs.offset)}>offset ${replayedAs.offset}</a> of partition${" "}
    <${Name} text=${partition} />. Watch the consumer lag of${" "}
    ${allGroups
      ? html`<a href=${link("consumers", { queue })}>the queue's groups</a>`
      : html`<${GroupLink} queue=${queue} group=${consumerGroup} />`}.
  <//>
`;

// IfQueueExists shows an error in place of its children if there is no such queue. The broker lists
// no dead letters for a mistyped name, as it does for a queue that has none.
function IfQueueExists({ queue, children }) {
  const result = useView("queue", { queue }, { expensive: true });
  return result.stale || result.error ? html`<${Pending} result=${result} />` : children;
}

function NoLetters({ params: { queue, group, from, to, id } }) {
  const isFiltered = group || from || to || id;
  const text = isFiltered ? "No dead letter matches the filters." : "There are no dead letters here.";
  const empty = html`<${Empty}>${text}<//>`;
  return queue ? html`<${IfQueueExists} queue=${queue}>${empty}<//>` : empty;
}

// ReplayDialog calls `onAttempt` after every request, because the dead letter may be gone even if the
// request has failed.
function ReplayDialog({ letter, onAttempt, onClose, onDone }) {
  const [allGroups, setAllGroups] = useState(false);
  function explain(error) {
    if (error.code !== "no_such_group") throw error;
    throw new Error("Nothing was replayed, because the queue no longer has this group. " +
      'Start a consumer of the group first, or select "Deliver to all HTTP groups".');
  }
  const action = () => post(["dlq", letter.id, "replay"], { groupOnly: !allGroups }).catch(explain).finally(onAttempt);
  return html`
    <${Confirm} title="Replay this dead letter?" label="Replay" ...${{ action, onClose }}
      onDone=${(response) => onDone({ ...response, allGroups })}>
      <p>
        The payload of offset ${letter.offset} is pushed again, to the end of partition${" "}
        <b><${Name} text=${letter.partition} /></b> of queue <b><${Name} text=${letter.queue} /></b>. The dead letter
        is removed.
      </p>
      <label>
        <input type="checkbox" name="allGroups" checked=${allGroups}
          onChange=${(event) => setAllGroups(event.target.checked)} /> Deliver to all HTTP groups
      </label>
      <p aria-live="polite">
        ${allGroups
          ? "Every HTTP group of the queue gets the new message, even a group that has completed the original."
          : html`Of the HTTP groups, only <b><${Name} text=${groupName(letter.consumerGroup)} /></b> gets the message.`}
      </p>
      <p>Kafka's consumers and fetches always get it too, and so does the lake, if the queue is mirrored.</p>
    <//>
  `;
}

// idBefore returns the value of `upTo` that selects the dead letters that are older than one. The
// response's `next` will not do, because the console may stop reading before the end of a page. The
// last 64 bits of an ID are a sequence number.
function idBefore(id) {
  const sequence = (BigInt(`0x${id.slice(19).replace("-", "")}`) - 1n).toString(16).padStart(16, "0");
  return `${id.slice(0, 19)}${sequence.slice(0, 4)}-${sequence.slice(4)}`;
}

export function DeadLettersPage({ params }) {
  const { queue, group, id } = params;
  const [chosen, setChosen] = useState(); // the dead letter whose replay awaits confirmation
  const [replayed, setReplayed] = useState();
  const [attempts, setAttempts] = useState(0);
  const browsing = useBrowsing(params);
  // A page begins at an ID, because a replay on an earlier page would shift an offset.
  const { upTo, passed = 0 } = browsing.cursor ?? {};
  const query = { queue, consumerGroup: parseGroupName(group), id, ...browsing.times, upTo, limit: PAGE_SIZE };
  const result = useMessages("dlq", query, `${browsing.search} ${attempts}`);
  const total = !upTo && result.data?.total; // unknown on later pages, and if the list was cut
  const summary = (rows) =>
    `${format.count(passed + 1)}–${format.count(passed + rows.length)}${total ? ` of ${format.count(total)}` : ""}`;
  const columns = [
    { label: "Failed (UTC)", value: (d) => d.failedAt, cell: (d) => format.time(d.failedAt) },
    !queue && {
      label: "Queue",
      value: (d) => d.queue,
      cell: (d) => html`<a href=${link("queue", { queue: d.queue })}><${Name} text=${d.queue} /></a>`,
    },
    {
      label: "Group",
      value: (d) => groupName(d.consumerGroup),
      cell: groupCell,
    },
    { label: "Partition", value: (d) => d.partition, cell: (d) => html`<${Name} text=${d.partition} />` },
    {
      label: "Offset",
      numeric: true,
      value: (d) => d.offset,
      cell: (d) => html`<a href=${messageLink(d.queue, d.partition, d.offset)}>${d.offset}</a>`,
    },
    {
      label: "Error",
      value: (d) => d.errorMessage,
      cell: (d) => html`<span class="reason"><${Name} text=${d.errorMessage.trim().split(/\r?\n/)[0] || "–"} /></span>`,
    },
  ];
  return html`
    <${Heading} queue=${queue} title="Dead letters" />
    ${replayed && html`<${Replayed} key=${replayed.dlqId} response=${replayed} />`}
    <${Card} id="dead-letters" title="Failed messages"
      actions=${html`<span class="muted">Open a payload to read or replay it</span>`}>
      <${Filters} page="dead-letters" params=${params} fields=${FIELDS} onSubmit=${browsing.restart} />
      <${RecordPage} ...${{ result, browsing, columns, facts, summary }} rowKey=${(d) => d.id}
        after=${(rows) => ({ upTo: idBefore(rows.at(-1).id), passed: passed + rows.length })}
        empty=${html`<${NoLetters} params=${params} />`}
        actions=${(d) => html`<button class="primary" onClick=${() => setChosen(d)}>Replay…</button>`} />
    <//>
    ${chosen &&
    html`<${ReplayDialog} letter=${chosen} onAttempt=${() => setAttempts((n) => n + 1)}
      onClose=${() => setChosen(null)} onDone=${setReplayed} />`}
  `;
}
