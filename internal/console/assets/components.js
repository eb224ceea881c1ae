// The parts that several pages use. Preact creates text nodes from all values, and the content
// security policy forbids parsing markup, so no name or payload can become an element.

import { currentRoute, docLink, link } from "./api.js";
import { operand, otherBroker, withBroker } from "./commands.js";
import * as format from "./format.js";

const { useLayoutEffect, useRef, useState } = preactHooks;

export const html = htm.bind(preact.h);

export const Name = ({ text }) => html`<bdi class="name" title=${text}>${format.visible(text)}</bdi>`;

// breakAfter lets a line end after a separator, so that it need not end in the middle of a word or
// a number.
export const breakAfter = (separator, text) =>
  text.split(separator).map((part, i) => html`${i > 0 && html`${separator}<wbr />`}${part}`);

// Badge has the tone ok, warning, error, busy or none. Its text carries the meaning without colour.
export const Badge = ({ tone = "none", children }) => html`<span class="badge ${tone}">${children}</span>`;

export const Card = ({ id, title, actions, children }) => html`
  <section class="card" id=${id} aria-label=${title}>
    <header><h2>${title}</h2>${actions}</header>
    ${children}
  </section>
`;

export const Tiles = ({ items }) => html`
  <dl class="tiles">
    ${items
      .filter(Boolean)
      .map(([label, value, note]) => html`<div><dt>${label}</dt><dd>${value}<small>${note}</small></dd></div>`)}
  </dl>
`;

export const lakeTile = (lake) =>
  ["In the lake", format.lakeRecords(lake), `${lake.records === 1 ? "record" : "records"}, ${format.lakeBytes(lake)}`];

export const Facts = ({ items }) => html`
  <dl class="facts">${items.filter(Boolean).map(([label, value]) => html`<dt>${label}</dt><dd>${value}</dd>`)}</dl>
`;

export const Empty = ({ children }) => html`<div class="empty">${children}</div>`;

// Pending shows "Loading…" or the error, for a result of useView that has no data yet.
export const Pending = ({ result }) =>
  html`<${Empty}><${Prose} text=${result.error ? format.sentence(result.error.message) : "Loading…"} /><//>`;

// Outdated shows the error of a result of useView that still has older data. In a card with a list, it
// belongs between the rows and the pager. The style keeps it in view from the rows above.
export const Outdated = ({ result: { data, error } }) =>
  data && error && html`<div class="body outdated"><${Alert} error=${error} /></div>`;

// Heading is the title of a page. If the page belongs to a queue, links to the list of queues and
// to that queue's `tab` come before the title. `tabParams` are further parameters of that tab.
export const Heading = ({ queue, tenant, tab = "queue", tabParams, title, actions, children }) => html`
  <div class="heading">
    ${queue && html`<a href=${link("queues", { tenant })}>Queues</a><span>/</span>`}
    ${queue && title &&
    html`<a href=${link(tab, { queue, tenant, ...tabParams })}><${Name} text=${queue} /></a><span>/</span>`}
    <h1>${title ?? html`<${Name} text=${queue} />`}</h1>
    ${children}
    ${actions && html`<p class="actions">${actions}</p>`}
  </div>
`;

// Consumers that name no group share this group.
const UNNAMED_GROUP = { name: "__QUEUE_MODE__", shown: "(no group name)" };

// groupName returns the name to show for a group.
export const groupName = (name) => (name === UNNAMED_GROUP.name ? UNNAMED_GROUP.shown : name);

// parseGroupName reverses groupName.
export const parseGroupName = (text) => (text?.trim() === UNNAMED_GROUP.shown ? UNNAMED_GROUP.name : text);

export const GroupLink = ({ queue, group, kafka, tenant, children }) => html`
  <a href=${link("group", { queue, group, kafka, tenant })}>
    ${children ?? html`<${Name} text=${groupName(group)} />`}
  </a>
`;

export const KafkaBadge = ({ group }) => group.kafka && html`<${Badge}>Kafka<//>`;

export const StuckBadge = ({ group }) =>
  group.stuck && html`<${Badge} tone="warning">Stuck for ${format.duration(group.stalledSeconds)}<//>`;

export const MissedBadge = ({ group }) =>
  group.missedRecently && html`<${Badge} tone="warning">Missed ${format.plural(group.missed, "message")}<//>`;

// GroupLag shows the largest consumer lag of a queue's groups. Any lag but 0 links to that group.
// A partial lag links to all groups, because another group may be further behind.
export function GroupLag({ queue: { name, slowest, lagPartial }, tenant }) {
  const text = format.lag(slowest?.lag, { lagPartial });
  if (lagPartial) return html`<a href=${link("consumers", { queue: name, tenant })}>${text}</a>`;
  if (!slowest?.lag) return text;
  return html`<${GroupLink} queue=${name} group=${slowest.name} kafka=${slowest.kafka} tenant=${tenant}>${text}<//>`;
}

// DeadLetterCount links to the dead letters, unless they belong to another tenant.
export function DeadLetterCount({ count, queue, tenant }) {
  const text = html`<span class=${count ? "attention" : ""}>${format.count(count)}</span>`;
  if (!count || tenant) return text;
  return html`<a href=${link("dead-letters", { queue })} title="Show the dead letters">${text}</a>`;
}

export const Field = ({ label, ...input }) =>
  html`<label>${label}<input autocomplete="off" autocapitalize="off" ...${input} /></label>`;

export const Alert = ({ error }) =>
  html`<p class="attention" role="alert"><${Prose} text=${format.sentence(error.message)} /></p>`;

// Notice reports that an action has succeeded. The notice takes the focus, so the browser scrolls
// it into view.
export function Notice({ children }) {
  const element = useRef();
  useLayoutEffect(() => element.current.focus(), []);
  return html`<div class="notice ok" role="status" tabindex="-1" ref=${element}>${children}</div>`;
}

// Confirm is a dialog that asks before it calls `action`, and passes the result to `onDone`. If the
// action fails, the dialog stays open and shows the error.
export function Confirm({ title, label, action, onDone, onClose, children }) {
  const dialog = useRef();
  const [{ busy, error }, setState] = useState({});
  useLayoutEffect(() => dialog.current.showModal(), []);
  async function confirm() {
    setState({ busy: true });
    try {
      const result = await action();
      dialog.current?.close();
      onDone(result);
    } catch (failure) {
      setState({ error: failure });
    }
  }
  // A request that has been sent cannot be cancelled, so the dialog waits for the response.
  return html`
    <dialog ref=${dialog} aria-label=${title} onClose=${onClose} onCancel=${(event) => busy && event.preventDefault()}>
      <h2>${title}</h2>
      ${children}
      ${error && html`<${Alert} error=${error} />`}
      <p class="actions">
        <button autofocus aria-disabled=${busy} onClick=${() => busy || dialog.current.close()}>Cancel</button>
        <button class="primary" aria-disabled=${busy} onClick=${() => busy || confirm()}>${label}</button>
      </p>
    </dialog>
  `;
}

// Pager has two buttons. A button without a handler gets aria-disabled instead of disabled, so that
// it can keep the focus.
export function Pager({ text, labels = ["Previous", "Next"], onPrevious, onNext }) {
  const button = (label, onClick) => html`<button aria-disabled=${!onClick} onClick=${onClick}>${label}</button>`;
  return html`<footer><span>${text}</span>${button(labels[0], onPrevious)}${button(labels[1], onNext)}</footer>`;
}

// copyText puts text on the clipboard. Browsers have no clipboard API on plain HTTP, except for
// localhost. The older execCommand works on plain HTTP, but only while something is selected, so
// copyText selects `element`.
async function copyText(text, element) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  function onCopy(event) {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  }
  getSelection().selectAllChildren(element);
  document.addEventListener("copy", onCopy);
  const copied = document.execCommand("copy");
  document.removeEventListener("copy", onCopy);
  getSelection().removeAllRanges();
  if (!copied) throw new Error("the browser refused to copy");
}

// Code shows a block with a Copy button. The block shows `shown`, which defaults to `text`. The
// button always copies `text`.
export function Code({ text, shown = text }) {
  const block = useRef();
  const [last, setLast] = useState({});
  const report = (label) => () => setLast({ text, label });
  const copy = () => copyText(text, block.current).then(report("Copied"), report("Cannot copy"));
  return html`
    <div class="code">
      <pre tabindex="0" ref=${block}>${shown}</pre>
      <button onClick=${copy} aria-live="polite">${last.text === text ? last.label : "Copy"}</button>
    </div>
  `;
}

// Command is a block with a shell command.
export function Command({ text }) {
  const command = withBroker(text);
  return html`<${Code} text=${command} shown=${format.visibleLines(command)} />`;
}

// DocLinks shows text, and turns each reference such as docs/tuning.md into a link.
function DocLinks({ text }) {
  const parts = text.split(/\b(docs\/[\w/-]+\.md(?:#[\w-]+)?)/);
  return parts.map((part, i) => (i % 2 ? html`<a href=${docLink(part)}>${part}</a>` : part));
}

// Prose is like DocLinks, for text in which backquotes mark commands. `foreign` means that the text
// is about another tenant.
export function Prose({ text, foreign = Boolean(currentRoute().params.tenant) }) {
  const parts = text.split("`");
  const code = (i) => html`<code>${withBroker(parts[i], otherBroker(parts[i], parts[i + 1], foreign))}</code>`;
  return parts.map((part, i) => (i % 2 ? code(i) : html`<${DocLinks} text=${part} />`));
}

// ProblemBox shows a problem. `tenant` is the caller's own tenant. The box names a tenant only if
// the problem belongs to another tenant.
export function ProblemBox({ problem: p, tenant, tone = p.severity, note }) {
  const other = p.tenant && p.tenant !== tenant ? p.tenant : "";
  const more = p.queueCount - p.queues?.length;
  const scope = [
    note,
    other && `Tenant ${other}`,
    p.nodes && `${p.nodes.length > 1 ? "Nodes" : "Node"} ${p.nodes.join(", ")}`,
    p.queues &&
      html`${p.queueCount > 1 ? "Queues " : "Queue "}${p.queues.map(
        (queue, i) =>
          html`${i > 0 && ", "}<a href=${link("queue", { queue, tenant: other })}><${Name} text=${queue} /></a>`,
      )}${more > 0 && ` and ${format.count(more)} more`}`,
    p.group && p.queues &&
      html`Group <${GroupLink} queue=${p.queues[0]} group=${p.group} kafka=${p.kafka} tenant=${other} />`,
    p.cause === "dead_letters" && p.queues && !other &&
      html`<a href=${link("dead-letters", { queue: p.queues[0] })}>Show the dead letters</a>`,
  ].filter(Boolean);
  return html`
    <article class="problem ${tone}" data-cause=${p.cause}>
      <h2>${p.title}</h2>
      <p class="scope">${scope.map((part, i) => html`${i > 0 && " · "}${part}`)}</p>
      ${p.detail && html`<p class="detail"><${DocLinks} text=${p.detail} /></p>`}
      <p>
        <strong>What to do:</strong> <${Prose} text=${p.advice} foreign=${other || undefined} />${" "}
        <${DocLinks} text="See ${p.docs}" />
      </p>
    </article>
  `;
}

// concurrencyText returns the same text as `queen status`, such as "2 (override); 1 while pushes arrive".
export function concurrencyText({ effective, underPushes, override }) {
  let text = `${effective}`;
  if (override) text += override === effective ? " (override)" : ` (override asks for ${override})`;
  if (underPushes < effective) text += `; ${underPushes} while pushes arrive`;
  return text;
}

// BackfillBar shows the backfill of a sink, or of one of its queues. Its rate is in mirrorRateTile.
export function BackfillBar({ backfill: b, sink }) {
  const done = b.totalBytes - b.remainingBytes;
  const unknown = sink?.links ? "Limited by a slow link" : "No estimate until the backlog shrinks";
  const notes = [
    b.etaSeconds == null ? unknown : `About ${format.duration(Math.ceil(b.etaSeconds))} left`,
    sink?.fetchConcurrency.effective > 0 && `Fetch concurrency ${concurrencyText(sink.fetchConcurrency)}`,
  ];

  return html`
    <section class="card backfill" aria-label="Backfill">
      <p>
        <strong>Backfill ${percentDone(b)}%</strong>
        <span>${format.bytes(done)} of about ${format.bytes(b.totalBytes)} of payload</span>
        <span class="muted">${notes.filter(Boolean).join(" · ")}</span>
      </p>
      <progress max=${b.totalBytes} value=${done} aria-label="Backfill progress"></progress>
    </section>
  `;
}

const percentDone = (b) => Math.floor(100 * (1 - b.remainingBytes / b.totalBytes));

// What each state of a queue means to an operator; docs/reference/status.md has the details.
const STATES = {
  filling: ["ok", "Mirroring"],
  intent: ["ok", "Writing"],
  upload: ["ok", "Writing"],
  commit: ["ok", "Writing"],
  claiming: ["none", "Waiting for an owner"],
  restoring: ["none", "Starting"],
  held: ["warning", "Owner not responding"],
  paused: ["none", "Paused"],
  off: ["warning", "Not running"],
  failed: ["error", "Stopped"],
  crashed: ["error", "Stopped"],
};

export function MirrorBadge({ mirror: m }) {
  if (!m) return html`<span class="muted">Not mirrored</span>`;
  let [tone, text] = STATES[m.state] ?? ["none", "Changing owner"];
  if (m.backfill) [tone, text] = ["busy", `Backfill ${percentDone(m.backfill)}%`];
  if (m.problem) [tone, text] = [m.problem.severity, m.problem.label];
  return html`<${Badge} tone=${tone}>${text}<//>`;
}

// lakeOf returns what the lake has of a queue, even if no sink mirrors the queue any more.
export const lakeOf = (queue) => queue.mirror?.lake ?? queue.leftInLake;

export const isEmptyLake = (lake) => lake?.records === 0 && !lake.recordsSince && !lake.recordsPartial;

// WindowDue says why a lake is still empty. A command flushes only the tenant of its token, so the
// pages of other tenants show no command.
export function WindowDue({ of: { lake, windowDueSeconds: seconds }, subject, tenant, queue }) {
  if (!isEmptyLake(lake) || seconds == null) return null;

  const when = seconds > 0 ? `in ${format.duration(Math.ceil(seconds))}` : "now";
  const command = html` To close it now, run <code>${withBroker(`queen sink flush${operand(queue)}`)}</code>`;
  return html`
    <p id="window-due" class="muted">
      Records reach the lake when their window closes. ${subject} is due ${when}.${!tenant && command}
    </p>
  `;
}

export const FORMATS = { jsonl: "JSONL", parquet: "Parquet" };

export const lakeURL = (sink) => (sink.bucket ? `s3://${sink.bucket}/${sink.prefix}` : "–");

export const ownerOf = (mirror) => (mirror?.ownerNode ? `Node ${mirror.ownerNode}` : mirror?.owner || "–");

// mirrorRateTile returns the tile for the throughput of a sink, or of one queue's mirror.
export function mirrorRateTile(mirror) {
  const rate = mirror?.payloadMBPerSecond;
  return ["Mirror rate", format.megabytesPerSecond(rate), mirror && (rate ? "of payload" : "no recent commit")];
}
