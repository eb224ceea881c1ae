#!/usr/bin/env python3
"""Makes a small good lake of each layout and checks that check.py accepts it, and rejects it after every kind of corruption."""

import contextlib
import datetime
import decimal
import hashlib
import io
import os
import shutil
import sys
import tempfile

import pyarrow

import cells
import check
import corrupt
import parquetobject

HOUR = 3_600_000_000
BASE = 495_000 * HOUR  # 2026-06-21T00:00:00Z
TENANT = "00000000-0000-0000-0000-000000000001"


def line(partition, offset, timestamp, payload):
    return corrupt.set_timestamp(('{"partition":%s,"offset":%d,"transactionId":"t-%d","ts":"1970-01-01T00:00:00.000000Z","payload":%s}' % (
        check.quote(partition), offset, offset, payload)).encode(), timestamp)


def make(root, layout, windows=None):
    queue = "a b/ключ"
    long = "ж" * 30
    windows = windows or [
        (BASE, BASE + 100, [line("p", 0, BASE + 5, '{"total":42.00}'), line("p", 1, BASE + 7, '"\\ud800"'), line("q\n", 0, BASE + 5, "1e400")], []),
        (BASE + HOUR, BASE + HOUR + 9, [line("p", 2, BASE + HOUR, "null"), line("q\n", 1, BASE + HOUR + 8, "[1,2]"), line(long, 0, BASE + HOUR, "0")], [])]
    for k, (start, end, lines, lost) in enumerate(windows, 1):
        day, hour = check.day_hour(start)
        name = check.esc(queue)
        stem = "queen/tenant=%s/queue=%s/dt=%s/hour=%s/w-%010d-%016d-%016d" % (TENANT, name, day, hour, k, start, end)
        recs = [check.parse_line(text) for text in lines]
        groups = [("", lines, {})] if lines else []
        if layout == "per-partition":
            groups = []
            for p in sorted({r[0] for r in recs}, key=str.encode):
                at = [r[1] for r in recs if r[0] == p]
                o = {"partition": p, "firstOffset": min(at), "lastOffset": max(at)}
                groups.append((check.part(o), [t for t, r in zip(lines, recs) if r[0] == p], o))
        objects = []
        for part, texts, o in groups:
            data = corrupt.zstd(b"".join(text + b"\n" for text in texts))
            key = stem + part + ".jsonl.zst"
            objects.append({"key": key, "bytes": len(data), "records": len(texts), "sha256": hashlib.sha256(data).hexdigest(), **o})
            corrupt.write(os.path.join(root, *key.split("/")), data)
        m = {"sink": "default", "tenant": TENANT, "queue": queue, "k": k, "tStart": start, "tEnd": end, "format": "jsonl",
             "compression": "zstd", "layout": layout, "objects": objects,
             "records": len(lines), "bytes": sum(o["bytes"] for o in objects), "partitions": len({r[0] for r in recs}),
             **({"minTs": min(r[3] for r in recs), "maxTs": max(r[3] for r in recs)} if recs else {}),
             "lost": [{"partition": "p", "from": first, "to": last} for first, last in lost],
             "writer": "queen-s3/2.0.0 jsonl+zstd", "committedAt": "2026-06-21T01:00:00.000000Z"}
        corrupt.write(os.path.join(root, "queen", "_queen", "tenant=" + TENANT, "queue=" + name, "windows", "%010d.json" % k),
                     check.compact(m).encode())


# Lakes with losses in partition p: whether they are good, and the offsets and the lost ranges of each window.
LOSSES = {
    "only losses": (True, [([], [(0, 4)])]),
    "several incarnations": (True, [([0, 1, 2], []), ([], [(3, 9), (0, 4), (0, 0)]), ([1, 2], [])]),
    "old tail, new records": (True, [([0, 1, 2], []), ([0, 1], [(3, 9)])]),
    "gap within an old loss": (False, [([0, 1, 2], []), ([0, 1, 2, 3, 6], [(3, 9)])]),
    "new start not lost": (False, [([0, 1, 2], []), ([], [(3, 9)]), ([1], [])]),
    "nothing at all": (False, [([], [])]),
}


def check_losses(layout):
    """Returns for how many of LOSSES check.py is wrong."""
    bad = 0
    for name, (good, windows) in LOSSES.items():
        with tempfile.TemporaryDirectory() as root:
            make(root, layout, [(BASE + i, BASE + i + 1, [line("p", offset, BASE + i, "1") for offset in offsets], lost)
                                for i, (offsets, lost) in enumerate(windows)])
            code, out = run(root)
        wrong = good == bool(code)
        print("%-4s %-13s %-22s %s" % ("FAIL" if wrong else "ok", layout, name, out.split("\n")[0][-140:]))
        bad += wrong
    return bad


# Erasures in a window with the offsets 0 to 3: whether the lake is good, the erased ranges, the offsets in the content that the
# manifest calls current, and those in the bucket.
ERASURES = {
    "finished": (True, [(0, 0), (2, 2)], [1, 3], [1, 3]),
    "all erased": (True, [(0, 3)], [], []),
    "only marked": (True, [(3, 3)], [0, 1, 2, 3], [0, 1, 2, 3]),
    "late upload": (False, [(3, 3)], [0, 1, 2], [0, 1, 2, 3]),
    "unexplained hole": (False, [(1, 1)], [0, 3], [0, 3]),
    "another record gone": (False, [(1, 1)], [0, 1, 3], [0, 1, 3]),
    "never there": (False, [(4, 4)], [0, 1, 2], [0, 1, 2]),
    "adjoining ranges": (False, [(1, 1), (2, 2)], [0, 3], [0, 3]),
}


def erase(lake, ranges, current, stored):
    m = lake.manifest(1)
    o, lines = m["objects"][0], lake.lines(m)
    current_data, stored_data = (corrupt.zstd(b"".join(lines[i] + b"\n" for i in offsets)) for offsets in (current, stored))
    if len(current) < len(lines):
        o["earlier"] = [{f: o[f] for f in ("bytes", "records", "sha256")}]
        o.update(bytes=len(current_data), records=len(current), sha256=hashlib.sha256(current_data).hexdigest())
    corrupt.write(lake.path(o["key"]), stored_data)
    m["erased"] = [{"partition": "p", "ts": BASE, "from": first, "to": last} for first, last in ranges]
    lake.write_manifest(1, {f: m[f] for f in check.FIELDS if f in m})


def check_erasures(layout):
    """Returns for how many of ERASURES check.py is wrong."""
    bad = 0
    for name, (good, *erasure) in ERASURES.items():
        with tempfile.TemporaryDirectory() as root:
            make(root, layout, [(BASE + i, BASE + i + 1, [line("p", 4 * i + n, BASE + i, "1") for n in range(4)], []) for i in (0, 1)])
            erase(corrupt.Lake(root), *erasure)
            code, out = run(root)
        wrong = good == bool(code)
        print("%-4s %-13s %-22s %s" % ("FAIL" if wrong else "ok", layout, name, out.split("\n")[0][-140:]))
        bad += wrong
    return bad


# A type, the JSON of a field, and its cell.
ZEROS = "0" * 2**20
CELLS = [
    ("decimal(5,2)", "42", "42.00"),
    ("decimal(5,2)", '"1.75e1"', "17.50"),
    ("decimal(5,2)", "-0.005", "-0.01"),
    ("decimal(5,2)", "999.994", "999.99"),
    ("decimal(5,2)", "999.995", "None"),
    ("decimal(5,2)", '"007"', "None"),
    ("decimal(5,2)", "true", "None"),
    ("decimal(5,2)", "1e100000000", "None"),
    ("decimal(5,2)", "1e99999999999999999999", "None"),
    ("decimal(5,2)", "0e99999999999999999999", "0.00"),
    ("decimal(5,2)", "1e-99999999999999999999", "0.00"),
    ("decimal(5,2)", "1" + ZEROS, "None"),
    ("decimal(5,2)", "1" + ZEROS + "e-1048576", "1.00"),
    ("decimal(1,1)", "0.94", "0.9"),
    ("decimal(1,1)", "0.95", "None"),
    ("date", '"0001-01-01"', "0001-01-01"),
    ("date", '"0000-12-31"', "None"),
    ("date", '"2026-02-30"', "None"),
    ("date", '"2026-01-12\\n"', "None"),
    ("date", "20260112", "None"),
]


def check_cells():
    """Returns for how many of CELLS cells.py is wrong."""
    bad = 0
    for kind, text, want in CELLS:
        got = str(cells.expected([{"type": kind, "path": ["a"]}], '{"a":%s,"a":1}' % text)[0])
        print("%-4s %-13s %-22.22s %s" % ("ok" if got == want else "FAIL", kind, text, got))
        bad += got != want
    return bad


# A type, the JSON of a field, and a cell that it must not have.
WRONG_CELLS = [
    ("decimal(5,2)", "-1.285", decimal.Decimal("-1.28")),
    ("decimal(5,2)", "0", None),
    ("date", '"2026-02-30"', datetime.date(2026, 3, 2)),
]


def check_wrong_cells():
    """Returns how many of WRONG_CELLS go unreported."""
    bad = 0
    for kind, text, cell in WRONG_CELLS:
        column, row = {"name": "a", "type": kind, "path": ["a"]}, ("p", 0, "t", BASE, '{"a":%s}' % text)
        try:
            parquetobject.compare_cells([column], pyarrow.table({"a": [cell]}), [row])
            print("FAIL %-13s %-22s %s is accepted" % (kind, text, cell))
            bad += 1
        except parquetobject.FormatError as e:
            print("ok   %-13s %-22s %s" % (kind, text, e))
    return bad


def run(root):
    out = io.StringIO()
    sys.argv = ["check.py", root]
    with contextlib.redirect_stdout(out):
        code = check.main()
    return code, out.getvalue()


def main():
    bad, n = check_cells() + check_wrong_cells(), len(CELLS) + len(WRONG_CELLS)
    for layout, kinds in (("merged", corrupt.KINDS), ("per-partition", corrupt.SPREAD)):
        n += len(LOSSES) + len(ERASURES)
        bad += check_losses(layout) + check_erasures(layout)
        with tempfile.TemporaryDirectory() as top:
            good = os.path.join(top, "good")
            make(good, layout)
            code, out = run(good)
            n += 1 + len(kinds)
            if code:
                print("FAIL the good lake:", out)
                bad += 1
            for kind, hurt in kinds.items():
                lake = os.path.join(top, kind)
                shutil.copytree(good, lake)
                hurt(corrupt.Lake(lake))
                code, out = run(lake)
                first = out.split("\n")[0]
                print("%-4s %-13s %-22s %s" % ("ok" if code else "FAIL", layout, kind, first[-140:]))
                bad += not code
    print("%d passed, %d failed" % (n - bad, bad))
    return 1 if bad else 0


if __name__ == "__main__":
    sys.exit(main())
