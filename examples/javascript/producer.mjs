// Pushes three invoices. Each is stored once, however often the request is sent.
import { setTimeout as sleep } from "node:timers/promises";

const broker = process.env.QUEEN_BROKER ?? "http://127.0.0.1:6632";

// Stores all items or none. After an exception they may be stored: keep their ids.
async function push(items) {
  const url = new URL(`${broker}/api/v1/push`);
  const request = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify({ items }) };
  for (const seconds of [0, 1, 2, 4, 8, 16, 32]) {
    await sleep(seconds * 1000);
    let refused = false;
    try {
      const response = await fetch(url, { ...request, signal: AbortSignal.timeout(40_000) }); // may take 30 s
      if (response.ok) return await response.json();
      refused = response.status < 500 && ![408, 429].includes(response.status);
      throw new Error(`${response.status} ${await response.text()}`);
    } catch (error) {
      if (refused) throw error;
      console.error(`push failed: ${error.cause ?? error}`);
    }
  }
  throw new Error("giving up: push again later, with the same ids");
}

const items = ["ada", "ben", "ada"].map((customer, i) => {
  const invoice = { number: i + 1, total: 42 };
  return {
    queue: "invoices",
    partition: customer, // the invoices of one customer keep their order
    transactionId: `invoice-${invoice.number}`, // from the data, so it is the same after a restart
    payload: invoice,
  };
});
for (const result of await push(items)) {
  console.log(result.transaction_id, result.status); // "queued" and "duplicate" both mean stored
}
