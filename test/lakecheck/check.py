#!/usr/bin/env python3
"""A second, independent audit of a lake, written from docs/reference/formats.md alone.

    check.py LAKE [--prefix queen] [--align none] [--broker http://127.0.0.1:6632]

LAKE is the bucket as a directory. Hour or day alignment is seen in the keys; --align none says that windows may cross hours. Every violation is one line on standard output; the exit code is 1 when there is one, else 0. With
--broker the lake is also compared with the log, record by record: partition, offset, transaction id, timestamp and payload bytes.

Only the standard library and zstd are used (the zstandard package; else the zstd command, which cannot count frames), and pyarrow for Parquet
objects (parquetobject.py).
It shares no code with `queen lake verify`, so that one of the two is likely to see what the other does not.
"""

import argparse
import calendar
import hashlib
import heapq
import json
import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
import zlib

import parquetobject

FIELDS = ["sink", "tenant", "queue", "k", "tStart", "tEnd", "format", "compression", "layout", "objects", "records",
          "bytes", "partitions", "minTs", "maxTs", "lost", "erased", "columns", "lastColumnId", "dropped", "writer",
          "committedAt"]
ISO = re.compile(r"^(\d{4})-(\d\d)-(\d\d)T(\d\d):(\d\d):(\d\d)\.(\d{6})Z$")
WRITERS = {("jsonl", "zstd"): "queen-s3/2.0.0 jsonl+zstd", ("jsonl", "gzip"): "queen-s3/2.0.0 jsonl+gzip", ("jsonl", "none"): "queen-s3/2.0.0 jsonl",
           ("parquet", "zstd"): "queen-s3/2.0.0 parquet/18 zstd", ("parquet", "snappy"): "queen-s3/2.0.0 parquet/18 snappy"}
EXTENSIONS = {("jsonl", "zstd"): "jsonl.zst", ("jsonl", "gzip"): "jsonl.gz", ("jsonl", "none"): "jsonl", ("parquet", "zstd"): "parquet",
              ("parquet", "snappy"): "parquet"}
FIELDS_OF = {"merged": ["key", "bytes", "records", "sha256"],
             "per-partition": ["key", "bytes", "records", "sha256", "partition", "firstOffset", "lastOffset"]}
UNITS = {"hour": 3_600_000_000, "day": 86_400_000_000}


class Violation(Exception):
    """Something in the lake is not as docs/reference/formats.md says."""


def esc(name):
    """Percent-encoding of one name in a key (formats 7)."""
    keep = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-"
    return "".join(chr(b) if b in keep else "%%%02X" % b for b in name.encode("utf-8", "surrogateescape"))


def part(o):
    """What a key of a per-partition window has after its timestamps (formats 7.1)."""
    name = esc(o["partition"])
    if len(name) > 120:
        name = name[:100] + "~" + hashlib.sha256(name.encode()).hexdigest()[:16]
    return "-p-%s-%012d-%012d" % (name, o["firstOffset"], o["lastOffset"])


def micros(text):
    m = ISO.match(text)
    if not m:
        raise Violation("%r is not a UTC time with six digits" % text)
    y, mo, d, h, mi, s, us = map(int, m.groups())
    return calendar.timegm((y, mo, d, h, mi, s)) * 1_000_000 + us


def day_hour(timestamp):
    import datetime
    t = datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=timestamp)
    return t.strftime("%Y-%m-%d"), t.strftime("%H")


def quote(name):
    """A JSON string as formats 7.2 escapes it."""
    named = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
    return '"' + "".join(named.get(c) or ("\\u%04x" % ord(c) if ord(c) < 0x20 else c) for c in name) + '"'


# ---------------------------------------------------------------- decompression: one frame, one member

def unzstd(data):
    try:
        import zstandard
    except ImportError:
        out = subprocess.run(["zstd", "-dc"], input=data, capture_output=True)
        if out.returncode:
            raise Violation("not a zstd frame: %s" % out.stderr.decode("utf-8", "replace").strip())
        return out.stdout  # the command reads several frames as one: only the package can tell
    d = zstandard.ZstdDecompressor().decompressobj()
    try:
        plain = d.decompress(data)
    except zstandard.ZstdError as e:
        raise Violation("not a zstd frame: %s" % e)
    if not d.eof:
        raise Violation("zstd frame is cut off")
    if d.unused_data:
        raise Violation("%d bytes after the zstd frame: an object is one frame" % len(d.unused_data))
    if not zstandard.get_frame_parameters(data).has_checksum:
        raise Violation("zstd frame has no checksum")
    return plain


def ungzip(data):
    d = zlib.decompressobj(wbits=31)
    try:
        plain = d.decompress(data) + d.flush()
    except zlib.error as e:
        raise Violation("not a gzip member: %s" % e)
    if not d.eof:
        raise Violation("gzip member is cut off")
    if d.unused_data:
        raise Violation("%d bytes after the gzip member" % len(d.unused_data))
    if data[3] != 0 or data[4:8] != b"\0\0\0\0":
        raise Violation("gzip member carries a name or a time")
    return plain


def plain_bytes(data, compression):
    return {"zstd": unzstd, "gzip": ungzip, "none": lambda b: b}[compression](data)


# ---------------------------------------------------------------- one line

def no_constant(name):
    raise ValueError("%s is not JSON" % name)


DECODER = json.JSONDecoder(parse_constant=no_constant, parse_int=float)  # int refuses more than 4,300 digits


def take(line, at, literal):
    if not line.startswith(literal, at):
        raise Violation("expected %s at column %d of %s" % (literal, at, line[:120]))
    return at + len(literal)


def value(line, at):
    """Parses one JSON value at `at`: (value, end)."""
    try:
        return DECODER.raw_decode(line, at)
    except (ValueError, RecursionError) as e:
        raise Violation("not JSON at column %d: %s" % (at, e))


def parse_line(raw):
    """One JSONL line without its LF -> (partition, offset, transaction id, timestamp, payload text)."""
    if b"\r" in raw:
        raise Violation("a raw CR in a line")
    try:
        line = raw.decode("utf-8")
    except UnicodeDecodeError as e:
        raise Violation("not UTF-8: %s" % e)
    at = take(line, 0, '{"partition":')
    partition, end = value(line, at)
    if quote(partition) != line[at:end]:
        raise Violation("partition is escaped otherwise than the format says: %s" % line[at:end])
    at = take(line, end, ',"offset":')
    m = re.compile(r"0|[1-9]\d*").match(line, at)
    if not m:
        raise Violation("offset is not a plain integer at column %d" % at)
    offset, at = int(m.group()), m.end()
    at = take(line, at, ',"transactionId":')
    tx, end = value(line, at)
    if quote(tx) != line[at:end]:
        raise Violation("transactionId is escaped otherwise than the format says: %s" % line[at:end])
    at = take(line, end, ',"ts":"')
    timestamp = micros(line[at:at + 27])
    at = take(line, at + 27, '","payload":')
    if not line.endswith("}"):
        raise Violation("line does not end with }")
    payload = line[at:-1]
    check_payload(payload)
    return partition, offset, tx, timestamp, payload


def check_payload(payload):
    if payload.startswith((" ", "\t")) or payload.endswith((" ", "\t")):
        raise Violation("payload has space around it")
    try:
        _, end = DECODER.raw_decode(payload)
    except RecursionError:
        return  # deeper than this interpreter reads; the brackets are the producer's
    except ValueError as e:
        raise Violation("payload is not JSON: %s" % e)
    if end != len(payload):
        raise Violation("more than one value in payload")


# ---------------------------------------------------------------- one window

def parse_manifest(data):
    pairs = json.loads(data.decode("utf-8"), object_pairs_hook=list)
    names = [n for n, _ in pairs]
    want = [f for f in FIELDS if f in names or f not in ("minTs", "maxTs", "erased", "columns", "lastColumnId", "dropped")]
    if names != want:
        raise Violation("manifest fields are %s, not %s" % (",".join(names), ",".join(want)))
    m = dict(pairs)
    m["objects"] = [dict(o) for o in m["objects"]]
    for o in m["objects"]:
        if "earlier" in o:
            o["earlier"] = [dict(c) for c in o["earlier"]]
        if "next" in o:
            o["next"] = dict(o["next"])
    m["lost"] = [dict(r) for r in m["lost"]]
    if "erased" in m:
        m["erased"] = [dict(r) for r in m["erased"]]
    if "columns" in m:
        m["columns"] = [{k: dict(v) if k == "stats" else v for k, v in c} for c in m["columns"]]
    if "dropped" in m:
        m["dropped"] = [dict(c) for c in m["dropped"]]
    if compact(m) != data.decode("utf-8"):
        raise Violation("manifest is not the compact text of its values")
    return m


def compact(m):
    def text(v):
        if isinstance(v, str):
            return quote(v)
        if isinstance(v, bool) or not isinstance(v, (int, list, dict)):
            raise Violation("manifest holds %r" % (v,))
        if isinstance(v, int):
            return str(v)
        if isinstance(v, list):
            return "[" + ",".join(text(x) for x in v) + "]"
        return "{" + ",".join(quote(k) + ":" + ("true" if k in ("lenient", "converts", "automatic") and x is True else text(x)) for k, x in v.items()) + "}"
    return text(m)


def place(rec):
    """The order of a window's records (formats 7.2)."""
    return rec[0].encode("utf-8"), rec[3], rec[1]


def erased_records(m):
    """The erased records of a window in their order, with None as transaction id and payload (formats 7.3)."""
    if "erased" not in m:
        return []
    if not m["erased"] or any("stats" in c for c in m.get("columns", [])):
        raise Violation("erased is empty, or the columns still have stats")
    holes = []
    for r in m["erased"]:
        if list(r) != ["partition", "ts", "from", "to"] or not 0 <= r["from"] <= r["to"] < r["from"] + m["records"] - len(holes):
            raise Violation("erased range %s" % r)
        if holes and place(holes[-1]) >= place((r["partition"], r["from"] - 1, None, r["ts"])):
            raise Violation("erased range %s overlaps, adjoins or precedes the one before" % r)
        holes += [(r["partition"], offset, None, r["ts"], None) for offset in range(r["from"], r["to"] + 1)]
    return holes


class Cell:
    """A payload in a Parquet object: the producer's own text, or None."""

    def __init__(self, text):
        self.text = text


def holds(there, text):
    """Whether a payload of the lake is what the log's API shows, which has one spelling for no payload and for null."""
    if isinstance(there, Cell):
        return there.text == text or there.text is None and text == "null"
    return there == text.replace("\r", " ").replace("\n", " ")


class Queue:
    """The audit of one queue: windows in order, every data object accounted for."""

    def __init__(self, root, prefix, tenant, queue, align, report):
        self.root, self.prefix, self.tenant, self.queue, self.align = root, prefix, tenant, queue, align
        self.report = report
        self.seen = set()      # keys that a manifest names
        self.next = {}         # partition -> (next offset, timestamp of its last record)
        self.records = []      # for --broker: per record (partition, offset, tx, timestamp, payload)
        self.windows = 0
        self.end = None
        self.lost = []
        self.log_from = 0      # earlier records have expired, or come from the log before a resume

    def path(self, key):
        return os.path.join(self.root, *key.split("/"))

    def violation(self, where, text):
        self.report(("%s: %s" % (where, text)).replace("\r", "\\r").replace("\n", "\\n"))  # one line per violation

    def audit(self):
        directory = self.path("%s/_queen/tenant=%s/queue=%s/windows" % (self.prefix, self.tenant, self.queue))
        names = sorted(os.listdir(directory)) if os.path.isdir(directory) else []
        first = int(names[0][:10]) if names and names[0][:10].isdigit() else 1  # earlier windows may have expired
        for want, name in enumerate(names, first):
            where = "%s/_queen/tenant=%s/queue=%s/windows/%s" % (self.prefix, self.tenant, self.queue, name)
            try:
                if name != "%010d.json" % want:
                    raise Violation("k has a gap: expected window %d here" % want)
                with open(os.path.join(directory, name), "rb") as f:
                    self.window(parse_manifest(f.read()), want)
            except (Violation, ValueError, KeyError, TypeError, OSError) as e:
                self.violation(where, e)
            if os.path.exists(os.path.join(directory, "..", "resume", name)):  # formats 7.6
                self.next, self.lost, self.log_from = {}, [], self.end or 0
        for key in data_keys(self.root, self.prefix, self.tenant, self.queue):
            if key not in self.seen:
                self.violation(key, "orphan: no manifest names this object")

    def window(self, m, k):
        self.header(m, k)
        if self.end is None and k > 1:
            self.log_from = m["tStart"]
        records, size = 0, 0
        partitions, timestamps = set(), []
        last = None
        erased = erased_records(m)
        for o in m["objects"]:
            self.seen.add(o["key"])
            n, offsets = 0, []
            committed = o.get("earlier", [o])[0]
            holes = [rec for rec in erased if rec[0] == o.get("partition", rec[0])]
            if not holes and ("earlier" in o or "next" in o):
                raise Violation("%s has several contents, but no erased record" % o["key"])
            gone = set(map(place, holes))
            kept = (rec for rec in self.object(m, o) if place(rec) not in gone)
            for rec in heapq.merge(kept, holes, key=place):
                order = place(rec)
                if last is not None and order <= last:
                    raise Violation("record %s/%d is out of order" % (rec[0], rec[1]))
                last = order
                self.record(m, rec)
                partitions.add(rec[0])
                timestamps.append(rec[3])
                offsets.append(rec[1])
                if rec[0] != o.get("partition", rec[0]):
                    raise Violation("%s holds a record of partition %r" % (o["key"], rec[0]))
                n += 1
            if "partition" in o and (o["firstOffset"], o["lastOffset"]) != (min(offsets, default=-1), max(offsets, default=-1)):
                raise Violation("%s holds other offsets than its key and the manifest say" % o["key"])
            if n != committed["records"]:
                raise Violation("%s holds %d records with the erased ones, the manifest says %d" % (o["key"], n, committed["records"]))
            records, size = records + n, size + committed["bytes"]
        if {rec[0] for rec in erased} - partitions:
            raise Violation("erased names a partition that has no object")
        self.sums(m, records, size, partitions, timestamps)
        self.windows += 1
        self.end = m["tEnd"]

    def header(self, m, k):
        if m["k"] != k:
            raise Violation("manifest of window %d says k=%d" % (k, m["k"]))
        if (esc(m["tenant"]), esc(m["queue"])) != (self.tenant, self.queue):
            raise Violation("manifest names tenant %r queue %r" % (m["tenant"], m["queue"]))
        if m["tEnd"] <= m["tStart"]:
            raise Violation("tEnd %d is not above tStart %d" % (m["tEnd"], m["tStart"]))
        if self.end is not None and m["tStart"] < self.end:
            raise Violation("window starts at %d, below the end %d of the one before" % (m["tStart"], self.end))
        if m["layout"] not in FIELDS_OF or (m["format"], m["compression"]) not in WRITERS:
            raise Violation("unknown format %r, layout %r or compression %r" % (m["format"], m["layout"], m["compression"]))
        if m["writer"] != WRITERS[m["format"], m["compression"]]:
            raise Violation("writer is %r" % m["writer"])
        micros(m["committedAt"])
        if m["layout"] == "merged" and len(m["objects"]) > 1:
            raise Violation("a merged window has %d objects" % len(m["objects"]))
        self.keys(m, k)

    def keys(self, m, k):
        """Every object of a window is where its layout says, and there is one for each partition."""
        start = m["tStart"] if m["tStart"] > -(1 << 63) else m.get("minTs", m["tEnd"])
        day, hour = day_hour(max(0, start))
        self.unit = None if self.align == "none" else UNITS["hour"]
        names = []
        for o in m["objects"]:
            if list(o) != FIELDS_OF[m["layout"]] + [f for f in ("earlier", "next") if f in o]:
                raise Violation("object fields are %s" % ",".join(o))
            others = o.get("earlier", []) + ([o["next"]] if "next" in o else [])
            if not 1 <= len(o.get("earlier", [o])) <= 8 or any(list(c) != ["bytes", "records", "sha256"] for c in others):
                raise Violation("earlier or next of %s is malformed" % o["key"])
            by_day = "/hour=" not in o["key"]
            self.unit = None if self.align == "none" else UNITS["day" if by_day else "hour"]
            merged = m["layout"] == "merged"
            want = "%s/tenant=%s/queue=%s/dt=%s/%sw-%010d-%016d-%016d%s.%s" % (
                self.prefix, self.tenant, self.queue, day, "" if by_day else "hour=%s/" % hour, k,
                max(0, m["tStart"]), max(0, m["tEnd"]), "" if merged else part(o), EXTENSIONS[m["format"], m["compression"]])
            if o["key"] != want:
                raise Violation("object key is %s, by its window it is %s" % (o["key"], want))
            if not merged:
                names.append(o["partition"].encode("utf-8"))
        if names != sorted(set(names)):
            raise Violation("the objects are not one a partition, in the order of their names")

    def object(self, m, o):
        try:
            with open(self.path(o["key"]), "rb") as f:
                data = f.read()
        except OSError as e:
            raise Violation("object %s: %s" % (o["key"], e.strerror))
        sha256 = hashlib.sha256(data).hexdigest()
        content = o["next"] if o.get("next", o)["sha256"] == sha256 != o["sha256"] else o
        if content["sha256"] != sha256 and any(c["sha256"] == sha256 for c in o.get("earlier", [])):
            raise Violation("%s has its content from before an erasure again" % o["key"])
        if len(data) != content["bytes"]:
            raise Violation("%s has %d bytes, the manifest says %d" % (o["key"], len(data), content["bytes"]))
        if sha256 != content["sha256"]:
            raise Violation("sha256 of %s differs from the manifest" % o["key"])
        rewritten = "earlier" in o or content is not o
        recs = self.parquet(m, o["key"], data, rewritten) if m["format"] == "parquet" else self.lines(m, o["key"], data)
        n = 0
        for n, rec in enumerate(recs, 1):
            yield rec
        if n != content["records"]:
            raise Violation("%s holds %d records, the manifest says %d" % (o["key"], n, content["records"]))

    def lines(self, m, key, data):
        plain = plain_bytes(data, m["compression"])
        if plain and not plain.endswith(b"\n"):
            raise Violation("%s does not end with a line break" % key)
        for line in plain.split(b"\n")[:-1]:
            yield parse_line(line)

    def parquet(self, m, key, data, rewritten):
        try:
            for rec in parquetobject.records(data, m["compression"], m["tenant"], m["queue"], m.get("columns", []), rewritten):
                if rec[4] is not None:
                    check_payload(rec[4])
                yield rec[:4] + (Cell(rec[4]),)
        except parquetobject.FormatError as e:
            raise Violation("%s: %s" % (key, e))

    def record(self, m, rec):
        partition, offset, _, timestamp, _ = rec
        if not m["tStart"] <= timestamp < m["tEnd"]:
            raise Violation("%s/%d is written %d, outside its window" % (partition, offset, timestamp))
        if self.unit and timestamp // self.unit != m["tStart"] // self.unit:
            raise Violation("%s/%d is written outside the hour or day of its path" % (partition, offset))
        want, last = self.next.get(partition, (offset, None))  # a queue mirrored from a later moment on begins anywhere
        recreated = last is not None and timestamp > last  # the partition may have been deleted and created again
        if not self.follows(m, partition, want, offset) and not (recreated and self.follows(m, partition, 0, offset)):
            raise Violation("%s: offset %d after %d: a record is missing or doubled" % (partition, offset, want - 1))
        self.next[partition] = (offset + 1, timestamp)
        if rec[2] is not None:  # not erased
            self.records.append(rec)

    def follows(self, m, partition, want, offset):
        """Whether lost ranges lead from want to offset, each beginning where the last one ends. Others may be of another incarnation."""
        if want == offset:
            return True
        reached = {want}
        for first, last in sorted((r["from"], r["to"]) for r in m["lost"] + self.lost if r["partition"] == partition):
            if first in reached:
                reached.add(last + 1)
        return offset in reached

    def sums(self, m, records, size, partitions, timestamps):
        if records != m["records"] or size != m["bytes"] or len(partitions) != m["partitions"]:
            raise Violation("manifest says %d records, %d bytes, %d partitions; the objects hold %d, %d, %d" % (
                m["records"], m["bytes"], m["partitions"], records, size, len(partitions)))
        if not records and not m["lost"] and not m.get("columns") and "lastColumnId" not in m:
            raise Violation("window without a record")
        if (m.get("minTs"), m.get("maxTs")) != (min(timestamps, default=None), max(timestamps, default=None)):
            raise Violation("minTs/maxTs differ from the records")
        for r in m["lost"]:
            if list(r) != ["partition", "from", "to"] or not 0 <= r["from"] <= r["to"]:
                raise Violation("lost range %s" % r)
        self.lost += m["lost"]


def data_keys(root, prefix, tenant, queue):
    top = os.path.join(root, *prefix.split("/"), "tenant=" + tenant, "queue=" + queue)
    for directory, _, names in os.walk(top):
        for n in sorted(names):
            yield os.path.relpath(os.path.join(directory, n), root).replace(os.sep, "/")


def queues(root, prefix):
    found = set()
    for base in (prefix.split("/"), prefix.split("/") + ["_queen"]):
        top = os.path.join(root, *base)
        for t in sorted(os.listdir(top)) if os.path.isdir(top) else []:
            if t.startswith("tenant="):
                for q in sorted(os.listdir(os.path.join(top, t))):
                    if q.startswith("queue="):
                        found.add((t[7:], q[6:]))
    return sorted(found)


# ---------------------------------------------------------------- against the log

def fields(text, at):
    """The fields of the JSON object at `at`, as (name, text of the value); values are not interpreted."""
    at = skip(text, at + 1)
    while text[at] != "}":
        name, at = DECODER.raw_decode(text, at)
        at = skip(text, skip(text, at) + 1)
        _, end = DECODER.raw_decode(text, at)
        yield name, text[at:end]
        at = skip(text, end)
        at = skip(text, at + 1) if text[at] == "," else at


def items(text):
    at = skip(text, 1)
    while text[at] != "]":
        _, end = DECODER.raw_decode(text, at)
        yield text[at:end]
        at = skip(text, end)
        at = skip(text, at + 1) if text[at] == "," else at


def skip(text, at):
    while text[at] in " \t\r\n":
        at += 1
    return at


def post(url, body):
    req = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(req, timeout=60) as response:
        return response.read().decode("utf-8")


def created_at(broker, queue):
    """When the queue was created, or None if there is none. Earlier records are of a deleted queue of that name."""
    try:
        with urllib.request.urlopen(broker + "/api/v1/resources/queues/" + esc(queue), timeout=60) as response:
            return micros(json.load(response)["createdAt"])
    except urllib.error.HTTPError as e:
        if e.code != 404:
            raise
        return None


def removed_before(broker, queue):
    """Retention has removed the records before this time, and perhaps their partitions."""
    entry = json.loads(post(broker + "/api/v1/partitions/changed", {"entries": [{"queue": queue, "limit": 1}]}))["entries"][0]
    return micros(entry["removedBefore"]) if "removedBefore" in entry else 0


def partition_names(broker, queue):
    after = None
    while True:
        entry = json.loads(post(broker + "/api/v1/partitions/changed", {"entries": [{"queue": queue, "after": after}]}))["entries"][0]
        if "error" in entry:
            raise Violation("partitions/changed: %s" % entry["error"])
        yield from (p["name"] for p in entry["partitions"])
        after = entry["next"]
        if after is None:
            return


def log_records(broker, queue, partition, starts):
    """What the log has of a partition; where it starts now is noted, since retention may have taken the rest."""
    offset = 0
    while True:
        text = post(broker + "/api/v1/fetch", {"entries": [{"queue": queue, "partition": partition, "offset": offset, "maxBytes": 8 << 20}]})
        entry = dict(fields(next(items(dict(fields(text, 0))["entries"])), 0))
        if entry.get("error") == '"OFFSET_OUT_OF_RANGE"' and offset < int(entry["logStartOffset"]):
            offset = starts[partition] = int(entry["logStartOffset"])
            continue
        if "error" in entry:
            raise Violation("fetch %s/%s: %s" % (queue, partition, entry["error"]))
        n = 0
        for rec in items(entry["records"]):
            r = dict(fields(rec, 0))
            offset = int(r["offset"]) + 1
            n += 1
            yield partition, offset - 1, json.loads(r["transactionId"]), micros(json.loads(r["ts"])), r["payload"]
        if n == 0:
            return


def against_log(q, broker, name):
    """Every record of the log below the last window's end is in the lake once, with the same bytes, and nothing else is."""
    lake, starts = {}, {}
    created = created_at(broker, name)
    if created is None:
        return 0  # the queue was deleted
    for rec in q.records:
        if rec[3] < max(q.log_from, created):
            continue
        lake.setdefault((rec[0], rec[1], rec[3]), []).append(rec)
    compared = 0
    for partition in sorted(set(partition_names(broker, name))):
        for rec in log_records(broker, name, partition, starts):
            if q.end is None or not q.log_from <= rec[3] < q.end:
                continue
            there = lake.pop((rec[0], rec[1], rec[3]), [])
            compared += 1
            where = "%s/%s/%d" % (name, partition, rec[1])
            if len(there) != 1:
                q.violation(where, "is %d times in the lake" % len(there))
                continue
            if there[0][2] != rec[2]:
                q.violation(where, "transactionId differs from the log")
            if not holds(there[0][4], rec[4]):
                q.violation(where, "payload differs from the log")
    removed = removed_before(broker, name)
    for key in sorted(lake):
        if key[1] < starts.get(key[0], 0) or key[2] < removed:
            continue
        q.violation("%s/%s/%d" % (name, key[0], key[1]), "is in the lake but not in the log")
    return compared


def main():
    p = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    p.add_argument("lake")
    p.add_argument("--prefix", default="queen")
    p.add_argument("--align", default="path", choices=["path", "none"])
    p.add_argument("--broker")
    a = p.parse_args()
    sys.setrecursionlimit(100_000)
    violations = []
    windows = records = compared = 0
    found = queues(a.lake, a.prefix)
    for tenant, queue in found:
        q = Queue(a.lake, a.prefix, tenant, queue, a.align, violations.append)
        q.audit()
        windows, records = windows + q.windows, records + len(q.records)
        if a.broker:
            name = re.sub("%([0-9A-F]{2})", lambda m: chr(int(m.group(1), 16)), queue).encode("latin-1").decode("utf-8")
            try:
                compared += against_log(q, a.broker.rstrip("/"), name)
            except (Violation, OSError) as e:
                q.violation(name, e)
    for f in violations:
        print(f)
    against = ", %d compared with the log" % compared if a.broker else ""
    print("%d queues, %d windows, %d records%s: %s" % (len(found), windows, records, against,
                                                     "clean" if not violations else "%d violations" % len(violations)))
    return 1 if violations else 0


if __name__ == "__main__":
    sys.exit(main())
