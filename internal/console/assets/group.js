import { link, post, useView } from "./api.js";
import {
  Alert, Card, Command, Confirm, Empty, Facts, Field, Heading, KafkaBadge, MissedBadge, Name, Notice, Outdated,
  Pending, StuckBadge, Tiles, groupName, html,
} from "./components.js";
import * as format from "./format.js";
import { OffsetPager, Table, serverList } from "./table.js";

const { useState } = preactHooks;

const MAX_OFFSET = 10000; // the same as maxPartitionOffset in group.go

export function GroupPage({ params }) {
  const { queue = "", group = "", tenant } = params;
  const kafka = params.kafka === "true" || undefined;
  const hasActions = !tenant && !kafka;
  const [moved, setMoved] = useState(); // the response to the last seek
  const list = serverList("group", params, 25);
  const result = useView("group", { queue, group, kafka, tenant, ...list.query }, { version: moved });
  const data = result.error?.status === 404 ? undefined : result.data;
  const deadLetters = html`<a class="button" href=${link("dead-letters", { queue, group })}>Show dead letters</a>`;
  const heading = html`
    <${Heading} queue=${queue} tenant=${tenant} title=${html`Group <${Name} text=${groupName(group)} />`}
      tab="consumers" actions=${hasActions && deadLetters}>
      <${KafkaBadge} group=${{ kafka }} />
      ${data && html`<${StuckBadge} group=${data.group} /> <${MissedBadge} group=${data.group} />`}
    <//>
  `;
  if (!data) return html`${heading}<div class="card"><${Pending} result=${result} /></div>`;

  // The link leads to the message that the group is waiting at, or else to the last message.
  function partitionCell(p) {
    const name = html`<${Name} text=${p.name} />`;
    const offset = String(Math.max(0, Math.min(p.next, p.end - 1)));
    return tenant ? name : html`<a href=${link("messages", { queue, partition: p.name, offset })}>${name}</a>`;
  }
  const columns = [
    { label: "Partition", key: "name", wide: true, cell: partitionCell },
    { label: "Lag", key: "lag", numeric: true, cell: (p) => (p.lagUnknown ? "unknown" : format.count(p.lag)) },
    { label: "Oldest", key: "oldest", numeric: true, cell: (p) => format.duration(p.lag ? p.lagSeconds : null) },
    !kafka && { label: "Leased", key: "leased", numeric: true, cell: (p) => format.count(p.leased) },
    { label: "Next offset", key: "next", numeric: true, cell: (p) => (p.lagUnknown ? "–" : p.next) },
    { label: "End offset", key: "end", numeric: true, cell: (p) => p.end },
  ].filter(Boolean);
  const g = data.group;
  return html`
    ${heading}
    ${moved && html`<${Notice} key=${moved}>The group was moved: ${seekEffect(moved)}.<//>`}
    ${moved?.removed && html`<div class="card"><div class="body"><${Removed} ...${moved.removed[0]} /></div></div>`}
    <${Tiles}
      items=${[
        ["Consumer lag", format.lag(g.lag, g)],
        ["Oldest", format.lagAge(g.lag ? g.lagSeconds : null, g)],
        !kafka && ["Leased", format.count(g.leased)],
        ["Missed", format.count(g.missed)],
      ]}
    />
    <${Card} id="partitions" title="Partitions" actions=${list.searchField("Search partitions")}>
      ${data.partitions.length > 0
        ? html`<${Table} columns=${columns} rows=${data.partitions} rowKey=${(p) => p.name} ...${list.table} />`
        : html`<${Empty}>${params.search ? "No partition matches the search." : "There are no partitions here."}<//>`}
      ${g.partitionsWithUnknownLag > 0 &&
      html`<p class="body muted">The lag is unknown where the group has committed no offset.</p>`}
      <${Outdated} result=${result} />
      <${OffsetPager} offset=${data.offset} total=${data.total} maxOffset=${MAX_OFFSET} ...${list.pager} />
    <//>
    ${hasActions && html`<${Seek} queue=${queue} group=${group} onDone=${setMoved} />`}
  `;
}

// The counts of a seek include dead letters that were replayed for other groups, which this group never gets.
const seekEffect = ({ skipped, repeated }) =>
  `it skips ${format.upTo(skipped, "message")}, and gets ${format.upTo(repeated, "message")} again`;

// Removed says that the queue no longer has the time of a seek.
const Removed = ({ before, oldest, replayCommand }) => html`
  <p class="attention">
    Retention has removed the records before ${format.time(before)} UTC, so the group does not get them.
    ${oldest ? ` The oldest record is from ${format.time(oldest)} UTC.` : " The queue is empty."}
  </p>
  ${replayCommand
    ? html`<p>This command copies what the lake has of them into a new queue. If a sink would mirror that queue, it
          first stops and prints how to create it.</p>
        <${Command} text=${replayCommand} />`
    : html`<p>No sink mirrors this queue.</p>`}
`;

// Seek moves a group. It first shows the result of a dry run, and asks for confirmation.
function Seek({ queue, group, onDone }) {
  const [plan, setPlan] = useState();
  const [error, setError] = useState();
  const [busy, setBusy] = useState(false); // a second dry run could replace the plan in the dialog
  async function dryRun(event) {
    event.preventDefault();
    if (busy) return;

    const { to, partition } = Object.fromEntries(new FormData(event.target));
    const path = ["consumer-groups", group, "queues", queue, ...(partition ? ["partitions", partition] : []), "seek"];
    const body = to.trim().toLowerCase() === "end" ? { toEnd: true } : { timestamp: format.parseTime(to) };
    setError(null);
    setBusy(true);
    try {
      setPlan({ path, body, partition, effect: await post(path, { ...body, dryRun: true }) });
    } catch (failure) {
      const isBadTime = failure.message.startsWith('send either "toEnd"');
      setError(isBadTime ? new Error(`"To" is "${to}", but must be "end", ${format.TIME_FORMS}`) : failure);
    }
    setBusy(false);
  }
  return html`
    <${Card} id="seek" title="Seek">
      <p class="body muted">Move the group to a time, or enter "end". You see the effect before the group moves.</p>
      <form class="fields" onSubmit=${dryRun}>
        <${Field} name="to" label="To (UTC)" placeholder=${format.TIME_EXAMPLE} required />
        <${Field} name="partition" label="Partition" placeholder="All" />
        <button aria-disabled=${busy}>Seek…</button>
      </form>
      ${error && html`<div class="body"><${Alert} error=${error} /></div>`}
    <//>
    ${plan &&
    html`<${Confirm} title="Move this group?" label="Move the group" action=${() => post(plan.path, plan.body)}
      onDone=${onDone} onClose=${() => setPlan(null)}>
      <${Facts}
        items=${[
          ["Group", format.visible(`${groupName(group)}, of queue ${queue}`)],
          ["Partition", plan.partition ? format.visible(plan.partition) : "All"],
          ["To", plan.body.toEnd ? "The end" : `${format.time(plan.effect.newTimestamp)} UTC`],
          ["Skipped", html`<b class=${plan.effect.skipped ? "attention" : ""}>
            ${format.upTo(plan.effect.skipped, "message")}
          </b>`],
          ["Repeated", html`<b>${format.upTo(plan.effect.repeated, "message")}</b>`],
        ]}
      />
      ${plan.effect.removed && html`<${Removed} ...${plan.effect.removed[0]} />`}
      <p>The numbers change while producers and consumers run. A seek also ends the group's consumer leases.</p>
    <//>`}
  `;
}
