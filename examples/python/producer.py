"""Pushes three invoices. Each is stored once, however often the request is sent."""

import json
import os
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.request import Request, urlopen

BROKER = os.environ.get("QUEEN_BROKER", "http://127.0.0.1:6632")


def push(items):
    """Stores all items or none. After an exception they may be stored: keep their ids."""
    body = json.dumps({"items": items}).encode()
    request = Request(BROKER + "/api/v1/push", body, {"Content-Type": "application/json"})
    for delay in (0, 1, 2, 4, 8, 16, 32):
        time.sleep(delay)
        try:
            with urlopen(request, timeout=40) as response:  # the broker may take 30 s
                return json.load(response)
        except (OSError, HTTPException) as error:
            if isinstance(error, HTTPError) and error.code < 500 and error.code not in (408, 429):
                raise RuntimeError(f"push refused: {error.read().decode()}") from error
            print("push failed:", error, file=sys.stderr)
    raise RuntimeError("giving up: push again later, with the same ids")


items = [
    {
        "queue": "invoices",
        "partition": customer,  # the invoices of one customer keep their order
        "transactionId": f"invoice-{number}",  # from the data, so it is the same after a restart
        "payload": {"number": number, "total": 42},
    }
    for number, customer in enumerate(["ada", "ben", "ada"], start=1)
]
for result in push(items):
    print(result["transaction_id"], result["status"])  # "queued" and "duplicate" both mean stored
