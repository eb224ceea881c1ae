"""Hooks for Schemathesis: a stricter description, requests that find something, and limits on what they do.

openapi_test.go passes its settings as JSON in QUEEN_TEST_OPENAPI.
"""

import collections
import itertools
import json
import os

import requests
import schemathesis

settings = json.loads(os.environ["QUEEN_TEST_OPENAPI"])
MEMBERSHIP = "/api/v1/system/raft/membership"


@schemathesis.hook
def before_load_schema(context, description):
    """The description leaves room for later versions. This one may not use it."""
    schemas = description["components"]["schemas"]
    for schema in schemas.values():
        for part in schema.pop("allOf", []):  # closed objects cannot be combined
            base = schemas[part["$ref"].rpartition("/")[2]]
            schema.update(base, properties=base["properties"] | schema["properties"], required=base["required"] + schema["required"])
    for node in objects(description):
        if node.get("type") == "object" and "properties" in node:
            node["additionalProperties"] = False
        if "operationId" in node:  # with a default, every status would conform
            other = node["responses"].pop("default")
            node["responses"] = dict.fromkeys(["401", "403", "413", "429", "503"], other) | node["responses"]


def objects(value):
    """Yields every object in a JSON value."""
    if isinstance(value, dict):
        yield value
        value = list(value.values())
    if isinstance(value, list):
        for item in value:
            yield from objects(item)


def call(method, path, body=None, check=True):
    port = settings["proxy"] if path.startswith("/api/cp/") else settings["broker"]
    response = requests.request(method, port + path, json=body, headers=settings["headers"], timeout=60)
    if check:
        response.raise_for_status()
    return response.json()


names = ("seed-%d-%d" % (os.getpid(), n) for n in itertools.count())


def seed_queue(previous):
    """Creates a queue with a group, a dead letter, a leased and a pending message, a timer and a document."""
    if previous:
        call("DELETE", "/api/v1/resources/queues/" + previous["queue"] + "?wait=false")  # or it takes the guard, 5 s
    queue = next(names)
    items = [{"queue": queue, "partition": "p", "transactionId": id, "payload": {"id": id}} for id in ("dead", "leased", "pending")]
    call("POST", "/api/v1/transaction", {
        "operations": [{"type": "push", "items": items}],
        "timers": [{"op": "schedule", "queue": queue, "timerKey": "k", "delayMs": 3600_000, "payload": "e30="}],
        "kv": [{"op": "put", "ns": "seed", "key": "k", "value": 1, "forever": True}],
    })
    pop = "/api/v1/pop/queue/%s?consumerGroup=g&subscriptionMode=all&batch=1" % queue
    call("POST", "/api/v1/ack", call("GET", pop)["messages"][0] | {"status": "dlq", "error": "seeded"})
    leased = call("GET", pop)
    return {
        "queue": queue, "namespace": queue, "partition": "p", "group": "g", "consumerGroup": "g", "ns": "seed", "key": "k",
        "timerKey": "k", "partitionId": leased["partitionId"], "leaseId": leased["leaseId"], "transactionId": "leased",
        "id": call("GET", "/api/v1/dlq?queue=" + queue)["messages"][0]["id"],
    }


def seed_tenant(previous):
    """Creates a tenant with a cluster, a key and a sink."""
    if previous:
        call("DELETE", "/api/cp/clusters/%s/s3?abandon=true" % previous["ref"], check=False)  # the cluster may be gone
    slug = next(names)
    key = call("POST", "/api/cp/provision", {"tenant_slug": slug})["key"]
    call("PUT", "/api/cp/clusters/%s/s3" % slug, settings["sink"])
    return {"ref": slug, "tenant_id": slug, "cluster_id": slug, "key": key["id"]}


seeds = {}  # by the function that made them
used_up = set()


def seeded_values(operation):
    """Returns values of parameters and fields with which an operation finds something."""
    id = operation.definition.raw["operationId"]
    if operation.path.startswith(MEMBERSHIP):
        call("POST", MEMBERSHIP + "/learners", settings["learner"], check=False)  # it may be a voter
        return settings["learner"] | {"ids": [2], "voters": [1], "timeoutMs": 10_000}
    seed = seed_tenant if operation.path.startswith("/api/cp/") else seed_queue
    if seed not in seeds or seed in used_up:
        seeds[seed] = seed(seeds.get(seed))
        used_up.discard(seed)
    values = dict(seeds[seed])
    if "{transactionId}" in operation.path and id != "getMessage":
        values["transactionId"] = "dead"
    if id in ("purgeTenant", "deleteTenant"):
        call("PUT", "/api/cp/tenants/%s/status" % values["ref"], {"status": "deleting"})
        used_up.add(seed)
    if id == "deleteKey":
        values["ref"] = values["key"]
    if id == "provision":
        values["tenant_slug"] = next(names)
    if id == "getConsoleGroup":
        values |= {"offset": 0, "tenant": "00000000-0000-0000-0000-000000000001"}
    elif id in ("resumeLake", "getFill", "fillTable") or operation.path.startswith("/api/v1/console/"):
        values |= {"queue": "mirrored", "k": 1, "tenant": "00000000-0000-0000-0000-000000000001"}
    if id in ("getFill", "fillTable"):
        values["from"] = "2026-01-01"
    if id == "getConsoleFile":
        values["file"] = "app.js"
    if "Iceberg" in id:
        return {"namespace": "queen", "table": "mirrored", "queue": "mirrored", "before": "2026-01-01"}
    return values


calls = collections.Counter()


def uses_seed(case):
    return calls[case.operation.label] % 3 == 1


@schemathesis.hook
def before_call(context, case, kwargs):
    calls[case.operation.label] += 1
    # Random names rarely exist, so the first and then every third request get ones that do.
    values = seeded_values(case.operation) if uses_seed(case) else {}
    case.path_parameters, case.query, case.body = (
        adapt(part, values) for part in (case.path_parameters, case.query, case.body))
    if case.path == "/api/v1/pop" and values:
        case.query["namespace"] = values["namespace"]
    if "/pop" in case.path and not case.query.get("timeout"):
        case.query["timeout"] = 20
    if case.path.endswith("/members/{id}") and (values or str(case.path_parameters["id"]) == "1"):
        case.path_parameters["id"] = 2  # never node 1, which answers the requests


def adapt(value, values):
    """Returns a copy of a part of a request with the seeded values, short waits and only local addresses."""
    if isinstance(value, list):
        return [adapt(item, values) for item in value]
    if not isinstance(value, dict):
        return value
    out = {}
    for name, item in value.items():
        if name == "transactionId" and "partitionId" not in value:
            pass  # a push would be a duplicate
        elif name in values and type(item) is type(values[name]):
            item = values[name]
        elif name in ("timeout", "maxWaitMs") and str(item).isdecimal():
            item = min(int(item), 20)
        elif name == "raft" and isinstance(item, str):
            item = settings["learner"]["raft"]
        elif name == "endpoint" and isinstance(item, str):
            item = settings["sink"]["endpoint"]
        elif name == "voters" and isinstance(item, list) and item:
            item = item + [1]
        out[name] = adapt(item, values)
    return out


@schemathesis.hook
def after_call(context, case, response):
    if response.status_code >= 300:
        return
    if case.method.upper() == case.operation.method.upper():
        with open(settings["successes"], "a") as f:
            print(case.operation.definition.raw["operationId"], file=f)
    if uses_seed(case) and (case.method.upper() != "GET" or "/pop" in case.path):
        used_up.update(seeds)
