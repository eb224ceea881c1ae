"""Reads one Parquet object of a lake as docs/reference/formats.md 7.4 says, with pyarrow.

What the format fixes is asked for: footer, schema, encodings, codec, where row groups end, which chunks have statistics and that these are the values'.
Of typed columns it checks the schema and the statistics. `queen lake verify` compares their cells with the payloads.
"""

import io
import re

GROUP_ROWS, GROUP_WEIGHT = 100_000, 16 << 20
COLUMNS = ["partition", "offset", "transaction_id", "ts", "payload"]
STATISTICS = {"partition", "offset", "ts"}
SCHEMA = """required group field_id=-1 queen_record {
  required binary field_id=1 partition (String);
  required int64 field_id=2 offset;
  required binary field_id=3 transaction_id (String);
  required int64 field_id=4 ts (Timestamp(isAdjustedToUTC=true, timeUnit=microseconds, is_from_converted_type=false, force_set_converted_type=false));
  optional binary field_id=5 payload (String);
}"""
SCHEMA_WITHOUT_IDS = re.sub(r"field_id=\d", "field_id=-1", SCHEMA)  # version 1 of the layout
TYPED = {
    "string": "binary field_id=%d %s (String)",
    "long": "int64 field_id=%d %s",
    "double": "double field_id=%d %s",
    "boolean": "boolean field_id=%d %s",
    "timestamptz": "int64 field_id=%d %s " + re.search(r"\(Timestamp.*\)", SCHEMA)[0],
}


class FormatError(Exception):
    """The object is not as the format says."""


def encodings(column, name):
    if name in ("offset", "ts"):
        return [("DELTA_BINARY_PACKED", "RLE")]
    plain = [("PLAIN", "RLE")]
    return plain + [("PLAIN_DICTIONARY", "PLAIN", "RLE")] if name == "partition" else plain


def records(data, compression, tenant, queue, typed=()):
    """Yields (partition, offset, transaction id, timestamp, payload as text or None). typed is the manifest's columns."""
    import pyarrow as pa
    import pyarrow.parquet as pq
    try:
        f = pq.ParquetFile(io.BytesIO(data))
        yield from checked(f, compression, tenant, queue, typed)
    except (pa.ArrowException, OSError, UnicodeDecodeError) as e:
        raise FormatError("not a Parquet file: %s" % " ".join(str(e).split())[:300])


def checked(f, compression, tenant, queue, typed):
    m = f.metadata
    if (m.created_by, m.format_version) != ("queen-s3", "1.0"):
        raise FormatError("created by %s, version %s" % (m.created_by, m.format_version))
    pairs = {b"queen.envelope": b"1", b"queen.queue": queue.encode(), b"queen.tenant": tenant.encode()}
    if m.metadata != pairs:  # pyarrow does not show their order
        raise FormatError("the footer's pairs are %s" % m.metadata)
    schema = SCHEMA[:-1] + "".join("  optional %s;\n" % (TYPED[c["type"]] % (c["id"], c["name"])) for c in typed) + "}"
    if schema not in str(f.schema) and (typed or SCHEMA_WITHOUT_IDS not in str(f.schema)):
        raise FormatError("the schema is %s" % f.schema)
    last, odd, named = None, False, 0
    for g in range(m.num_row_groups):
        group = m.row_group(g)
        table = f.read_row_group(g)
        rows = list(rows_of(table))
        last = fills(g, group, rows, last, len(typed))
        odd = odd or any(not 1 <= len(r[0].encode()) <= 1024 for r in rows)
        for c, name in enumerate(COLUMNS):
            named += chunk(g, group.column(c), name, compression, rows)
        for c, column in enumerate(typed, len(COLUMNS)):
            typed_chunk(g, group.column(c), column, table[column["name"]])
        yield from rows
    if m.num_rows != sum(m.row_group(g).num_rows for g in range(m.num_row_groups)):
        raise FormatError("the footer counts %d rows" % m.num_rows)
    if named != (0 if odd else m.num_row_groups):
        raise FormatError("%d of %d row groups have statistics of the partition" % (named, m.num_row_groups))


def rows_of(table):
    import pyarrow as pa
    ts = table["ts"].cast(pa.int64())
    yield from zip(*(c.to_pylist() for c in (table["partition"], table["offset"], table["transaction_id"], ts, table["payload"])))


def weight(r, cells):
    return 64 + 9 * cells + len(r[2].encode()) + len(r[0].encode()) + len((r[4] or "null").encode())


def fills(g, group, rows, last, cells):
    """A row group ends where its records say: it is not too large, and the first record of the next one did not fit."""
    total = sum(weight(r, cells) for r in rows)
    if not 1 <= len(rows) <= GROUP_ROWS or total > GROUP_WEIGHT and len(rows) > 1 or len(rows) != group.num_rows:
        raise FormatError("row group %d has %d rows of weight %d" % (g, len(rows), total))
    if last is not None and last[0] < GROUP_ROWS and last[1] + weight(rows[0], cells) <= GROUP_WEIGHT:
        raise FormatError("row group %d ends with %d rows of weight %d, and the next record weighs %d" % (g - 1, *last, weight(rows[0], cells)))
    return len(rows), total


def typed_chunk(g, c, column, cells):
    """Checks the statistics of a typed column's chunk."""
    s = c.statistics
    got = s and ((s.min_raw, s.max_raw) if s.has_min_max else None, s.null_count)
    want = None
    if column["type"] not in ("string", "boolean"):
        values = (cells if column["type"] == "double" else cells.cast("int64")).drop_null().to_pylist()
        want = ((min(values), max(values)) if values else None, cells.null_count)
    if got != want:
        raise FormatError("row group %d, column %s has statistics %s, not %s" % (g, column["name"], got, want))


def chunk(g, c, name, compression, rows):
    """Checks a column chunk; 1 if it has statistics of the partition."""
    where = "row group %d, column %s" % (g, name)
    if c.path_in_schema != name or c.compression != compression.upper() or tuple(c.encodings) not in encodings(c, name):
        raise FormatError("%s: %s, %s, %s" % (where, c.path_in_schema, c.compression, c.encodings))
    s = c.statistics
    if s is None or not s.has_min_max:
        if name in STATISTICS and name != "partition":
            raise FormatError("%s has no statistics" % where)
        return 0
    if name not in STATISTICS:
        raise FormatError("%s has statistics" % where)
    got = (s.min_raw, s.max_raw, s.null_count)
    values = [r[COLUMNS.index(name)] for r in rows]
    if name == "partition":
        values = [v.encode() for v in values]
        got = tuple(v.encode() if isinstance(v, str) else v for v in got[:2]) + got[2:]
    if got != (min(values), max(values), 0):
        raise FormatError("%s has statistics %s, its values are %s to %s" % (where, got, min(values), max(values)))
    return int(name == "partition")
