"""Bills invoices until it is stopped, and acks each batch in one request."""

import json
import os
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

BROKER = os.environ.get("QUEEN_BROKER", "http://127.0.0.1:6632")
QUERY = "consumerGroup=billing&batch=100&partitions=25&wait=true"


def bill(invoice):
    """Your work. It must tolerate repeats, and finish a batch within the lease of 60 s."""
    if invoice["total"] < 0:
        raise ValueError("negative total")
    print("billed invoice", invoice["number"], flush=True)


def call(path, body=None):
    """Sends a request until the broker accepts or refuses it. Pops and acks are safe to repeat."""
    data = json.dumps(body).encode() if body else None
    request = Request(BROKER + path, data, {"Content-Type": "application/json"})
    while True:
        try:
            with urlopen(request, timeout=40) as response:  # a pop waits for 30 s, then gets 204
                return {} if response.status == 204 else json.load(response)
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code < 500 and error.code not in (408, 429):
                raise RuntimeError(f"request refused: {error.read().decode()}") from error
            print("retrying:", error, file=sys.stderr)
        time.sleep(1)


while True:
    acks, failed = [], set()
    for message in call(f"/api/v1/pop/queue/invoices?{QUERY}").get("messages", []):
        if message["partitionId"] in failed:
            continue  # it is delivered again, after the message that failed
        ack = {key: message[key] for key in ("consumerGroup", "partitionId", "transactionId", "leaseId")}
        try:
            bill(message["data"])
            acks.append({**ack, "status": "completed"})
        except Exception as error:
            acks.append({**ack, "status": "failed", "error": repr(error)})
            failed.add(message["partitionId"])

    if acks:
        for result in call("/api/v1/ack/batch", {"acknowledgments": acks}):
            if not result["success"]:  # despite status 200; the message may be delivered again
                print("ack rejected:", result["transactionId"], result["error"], file=sys.stderr)
