// Bills invoices until it is stopped, and acks each batch in one request.
import { setTimeout as sleep } from "node:timers/promises";

const broker = process.env.QUEEN_BROKER ?? "http://127.0.0.1:6632";
const query = "consumerGroup=billing&batch=100&partitions=25&wait=true";

// Your work. It must tolerate repeats, and finish a batch within the lease of 60 s.
async function bill(invoice) {
  if (invoice.total < 0) throw new Error("negative total");
  console.log(`billed invoice ${invoice.number}`);
}

// Sends a request until the broker accepts or refuses it. Pops and acks are safe to repeat.
async function call(method, path, body) {
  const url = new URL(broker + path);
  const request = { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  while (true) {
    let refused = false;
    try {
      const response = await fetch(url, { ...request, signal: AbortSignal.timeout(40_000) });
      if (response.status === 204) return {}; // a pop has waited for 30 s
      if (response.ok) return await response.json();
      refused = response.status < 500 && ![408, 429].includes(response.status);
      throw new Error(`${response.status} ${await response.text()}`);
    } catch (error) {
      if (refused) throw error;
      console.error(`retrying: ${error.cause ?? error}`);
    }
    await sleep(1000);
  }
}

while (true) {
  const { messages = [] } = await call("GET", `/api/v1/pop/queue/invoices?${query}`);
  if (messages.length === 0) continue;

  const acks = [];
  const failed = new Set();
  for (const { data, consumerGroup, partitionId, transactionId, leaseId } of messages) {
    if (failed.has(partitionId)) continue; // it is delivered again, after the message that failed
    const ack = { consumerGroup, partitionId, transactionId, leaseId };
    try {
      await bill(data);
      acks.push({ ...ack, status: "completed" });
    } catch (error) {
      acks.push({ ...ack, status: "failed", error: String(error) });
      failed.add(partitionId);
    }
  }

  // The status is 200 even if an ack is rejected. Its message may then be delivered again.
  for (const result of await call("POST", "/api/v1/ack/batch", { acknowledgments: acks })) {
    if (!result.success) console.error("ack rejected:", result.transactionId, result.error);
  }
}
