import { link, useGroups } from "./api.js";
import { Badge, Card, Empty, GroupLink, Name, Outdated, Pending, Prose, groupName, html } from "./components.js";
import * as format from "./format.js";
import { Table, lagColumns, numberColumn, serverList } from "./table.js";

const isKafka = (g) => g.protocol === "kafka";

const COLUMNS = [
  {
    label: "Group",
    wide: true,
    value: (g) => groupName(g.name),
    cell: (g) => html`<${GroupLink} queue=${g.queueName} group=${g.name} kafka=${isKafka(g)} />`,
  },
  {
    label: "Queue",
    value: (g) => g.queueName,
    cell: (g) => html`<a href=${link("consumers", { queue: g.queueName })}><${Name} text=${g.queueName} /></a>`,
  },
  { label: "Protocol", value: (g) => (isKafka(g) ? "Kafka" : "HTTP") },
  {
    label: "Warning",
    value: (g) => g.state,
    // To a Kafka user, Stable would mean that consumers are connected.
    cell: (g) => (g.state === "Stable" ? "–" : html`<${Badge} tone="warning">${g.state}<//>`),
  },
  ...lagColumns((g) => g.totalLag, (g) => g.maxTimeLag),
  numberColumn("Missed", (g) => g.missedMessages),
];

// GroupsPage lists the consumer groups of all queues and both protocols, the largest lag first.
export function GroupsPage({ params }) {
  const result = useGroups();
  const { data } = result;
  const search = params.search?.toLowerCase() ?? "";
  const matches = (g) => [groupName(g.name), g.queueName].some((name) => name.toLowerCase().includes(search));
  const rows = data?.groups.filter(matches).sort((a, b) => b.totalLag - a.totalLag);

  const rowKey = (g) => JSON.stringify([g.queueName, g.protocol, g.name]);
  const empty = search ? "No group matches the search." : "No group has consumed from a queue yet.";
  const cut = data?.cut && `Only the first ${format.count(data.groups.length)} groups are listed and searched. ` +
    "Open a queue to see its groups, or use `queen group list`.";
  return html`
    <h1 class="hidden">Consumer groups</h1>
    <${Card} id="groups" title="Consumer groups" actions=${serverList("groups", params).searchField("Search groups")}>
      ${!data && html`<${Pending} result=${result} />`}
      ${cut && html`<div class="body"><p class="attention"><${Prose} text=${cut} /></p></div>`}
      ${rows?.length === 0 && html`<${Empty}>${empty}<//>`}
      ${rows?.length > 0 && html`<${Table} columns=${COLUMNS} ...${{ rows, rowKey, search }} pageSize=${25} />`}
      <${Outdated} result=${result} />
    <//>
  `;
}
