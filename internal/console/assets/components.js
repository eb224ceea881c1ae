// The parts that several pages use. Preact creates text nodes from all values, and the content
// security policy forbids parsing markup, so no name or payload can become an element.

import { link } from "./api.js";
import * as format from "./format.js";

const { useState } = preactHooks;

export const html = htm.bind(preact.h);

export const Name = ({ text }) => html`<bdi class="name" title=${text}>${format.visible(text)}</bdi>`;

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
    ${items.map(([label, value, note]) => html`<div><dt>${label}</dt><dd>${value}<small>${note}</small></dd></div>`)}
  </dl>
`;

export const Facts = ({ items }) => html`
  <dl class="facts">${items.filter(Boolean).map(([label, value]) => html`<dt>${label}</dt><dd>${value}</dd>`)}</dl>
`;

export const Empty = ({ children }) => html`<div class="empty">${children}</div>`;

// Pending stands in for the result of useView until it has data.
export const Pending = ({ result }) =>
  html`<${Empty}>${result.error ? format.sentence(result.error.message) : "Loading…"}<//>`;

// Table has columns of the form { label, cell(row), numeric, header, sort }.
export function Table({ columns, rows, rowKey }) {
  const align = (column) => (column.numeric ? "numeric" : undefined);
  return html`
    <div class="scroll">
      <table>
        <thead>
          <tr>${columns.map((c) => html`<th class=${align(c)} aria-sort=${c.sort}>${c.header ?? c.label}</th>`)}</tr>
        </thead>
        <tbody>
          ${rows.map(
            (row) => html`
              <tr key=${rowKey(row)}>${columns.map((c) => html`<td class=${align(c)}>${c.cell(row)}</td>`)}</tr>
            `,
          )}
        </tbody>
      </table>
    </div>
  `;
}

// Pager has two buttons, each enabled if it has a handler. They keep the focus when they are not.
export function Pager({ text, labels = ["Previous", "Next"], onPrevious, onNext }) {
  const button = (label, onClick) => html`<button aria-disabled=${!onClick} onClick=${onClick}>${label}</button>`;
  return html`<footer><span>${text}</span>${button(labels[0], onPrevious)}${button(labels[1], onNext)}</footer>`;
}

export function Code({ text }) {
  const [copied, setCopied] = useState(null);
  // Browsers have no clipboard API on plain HTTP, except for localhost.
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(text));
  return html`
    <div class="code">
      <pre tabindex="0">${text}</pre>
      ${navigator.clipboard && html`<button onClick=${copy}>${copied === text ? "Copied" : "Copy"}</button>`}
    </div>
  `;
}

// Prose shows text in which backquotes mark commands.
const Prose = ({ text }) => text.split("`").map((part, i) => (i % 2 ? html`<code>${part}</code>` : part));

// ProblemBox shows a problem. `tenant` is that of the caller, whose name is left out.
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
  ].filter(Boolean);
  return html`
    <article class="problem ${tone}" data-cause=${p.cause}>
      <h2>${p.title}</h2>
      <p class="scope">${scope.map((part, i) => html`${i > 0 && " · "}${part}`)}</p>
      ${p.detail && html`<p class="detail">${p.detail}</p>`}
      <p><strong>What to do:</strong> <${Prose} text=${p.advice} /> <span class="muted">See ${p.docs}</span></p>
    </article>
  `;
}

export function BackfillBar({ backfill: b }) {
  if (b.etaSeconds == null) {
    return html`
      <section class="card backfill" aria-label="Backfill">
        <p>
          <strong>Backlog</strong><span>${format.bytes(b.remainingBytes)} to mirror</span>
          <span class="muted">No estimate until it shrinks</span>
        </p>
      </section>
    `;
  }
  const done = b.totalBytes - b.remainingBytes;
  return html`
    <section class="card backfill" aria-label="Backfill">
      <p>
        <strong>Backfill ${percentDone(b)}%</strong><span>${format.bytes(done)} of ${format.bytes(b.totalBytes)}</span>
        <span class="muted">About ${format.duration(b.etaSeconds)} left</span>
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

export const ownerOf = (mirror) => (mirror?.ownerNode ? `Node ${mirror.ownerNode}` : mirror?.owner || "–");
