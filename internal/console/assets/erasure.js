import { useErasure } from "./api.js";
import { Badge, Card, Facts, html } from "./components.js";
import * as format from "./format.js";

const STEPS = ["log", "manifests", "table", "objects"];

// useConfirmedErasure returns the latest erasure of a queue if it is running or done. In any other
// state, it has changed nothing. Tenants cannot erase, so their pages ask nothing.
export function useConfirmedErasure(queue, tenant, overview) {
  const erasure = useErasure(overview.operator && !tenant && queue).data?.erasure;
  return ["running", "done"].includes(erasure?.state) ? erasure : undefined;
}

function stepText({ step = "log", doneWindows, found }) {
  const windows = `: ${format.count(doneWindows)} of ${format.plural(found.windows, "window")}`;
  return `${STEPS.indexOf(step) + 1} of ${STEPS.length}, the ${step}${step === "log" ? "" : windows}`;
}

const time = (micros) => `${format.time(new Date(micros / 1000).toISOString())} UTC`;

// Erasure shows the progress of an erasure, or its result.
export function Erasure({ erasure: e }) {
  const running = e.state === "running";
  let [tone, text] = running ? ["busy", "Running"] : ["ok", "Done"];
  if (e.failure) [tone, text] = ["error", "Failing"];

  return html`
    <${Card} id="erasure" title=${running ? "Erasure" : "Last erasure"}
      actions=${html`<${Badge} tone=${tone}>${text}<//>`}>
      <${Facts}
        items=${[
          ["Records", `${format.count(e.named)}, in ${format.plural(e.found.windows, "window")}`],
          e.confirmedAt && ["Began", time(e.confirmedAt)],
          running && ["Step", stepText(e)],
          running && e.waiting && ["Waiting", format.visible(e.waiting)],
          e.failure && ["Cannot change", format.visible(`${e.failure.key}: ${e.failure.reason}`)],
          e.finishedAt && ["Finished", time(e.finishedAt)],
          e.deadLetters > 0 && ["Dead letters deleted", format.count(e.deadLetters)],
        ]}
      />
      <footer><span>"In the lake" still counts erased records. The windows below do not.</span></footer>
    <//>
  `;
}
