"""Reads one Parquet object of a lake as docs/reference/formats.md 7.4 says, with pyarrow.

What the format fixes is asked for: footer, schema, encodings, codec, where row groups end, which chunks have statistics and that these are the values'.
Of typed columns it checks the schema and the statistics, and it compares decimals and dates with the payloads.
`queen lake verify` compares the cells of all types.
"""

import bisect
import io
import itertools
import re

import cells

GROUP_WEIGHT = 8 << 20
OLD_GROUP_ROWS, OLD_GROUP_WEIGHT = 100_000, 16 << 20  # versions 1 and 2 of the layout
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
    "date": "int32 field_id=%d %s (Date)",
}


class FormatError(Exception):
    """The object is not as the format says."""


def encodings(column, name):
    plain = [("PLAIN", "RLE")]
    if name in ("offset", "ts"):
        return plain + [("DELTA_BINARY_PACKED", "RLE")]  # versions 1 to 5 of the layout
    return plain + [("PLAIN_DICTIONARY", "PLAIN", "RLE")] if name == "partition" else plain


def typed_schema(kind):
    if not cells.digits(kind):
        return TYPED[kind]
    precision, scale = cells.digits(kind)
    return "%s field_id=%%d %%s (Decimal(precision=%d, scale=%d))" % ("int32" if precision <= 9 else "int64", precision, scale)


def records(data, compression, tenant, queue, typed=(), rewritten=False):
    """Yields (partition, offset, transaction id, timestamp, payload as text or None). typed is the manifest's columns.

    If an erasure has rewritten the object, its row groups may end after any record."""
    import pyarrow as pa
    import pyarrow.parquet as pq
    try:
        # No threads: one that releases a Python buffer during the exit aborts the process (apache/arrow#34314).
        f = pq.ParquetFile(io.BytesIO(data), pre_buffer=False)
        yield from checked(f, compression, tenant, queue, typed, rewritten)
    except (pa.ArrowException, OSError, OverflowError, UnicodeDecodeError) as e:
        raise FormatError("not a Parquet file: %s" % " ".join(str(e).split())[:300])


def checked(f, compression, tenant, queue, typed, rewritten):
    m = f.metadata
    if (m.created_by, m.format_version) != ("queen-s3", "1.0"):
        raise FormatError("created by %s, version %s" % (m.created_by, m.format_version))
    pairs = {b"queen.envelope": b"1", b"queen.queue": queue.encode(), b"queen.tenant": tenant.encode()}
    if m.metadata != pairs:  # pyarrow does not show their order
        raise FormatError("the footer's pairs are %s" % m.metadata)
    schema = SCHEMA[:-1] + "".join("  optional %s;\n" % (typed_schema(c["type"]) % (c["id"], c["name"])) for c in typed) + "}"
    if schema not in str(f.schema) and (typed or SCHEMA_WITHOUT_IDS not in str(f.schema)):
        raise FormatError("the schema is %s" % f.schema)
    odd, named, sizes, appends = False, 0, [], []
    for g in range(m.num_row_groups):
        group = m.row_group(g)
        table = f.read_row_group(g, use_threads=False)
        rows = list(rows_of(table))
        sizes.append(group.num_rows)
        add_weights(appends, rows)
        odd = odd or any(not 1 <= len(r[0].encode()) <= 1024 for r in rows)
        for c, name in enumerate(COLUMNS):
            named += chunk(g, group.column(c), name, compression, rows)
        for c, column in enumerate(typed, len(COLUMNS)):
            typed_chunk(g, group.column(c), column, table[column["name"]])
        compare_cells([c for c in typed if cells.is_computed(c)], table, rows)
        yield from rows
    if m.num_rows != sum(sizes):
        raise FormatError("the footer counts %d rows" % m.num_rows)
    weights = [append for _, append in appends]
    if not rewritten and sizes != group_sizes(weights) and sizes != old_group_sizes(weights, len(typed)):
        raise FormatError("the row groups have %s rows, not %s" % (sizes, group_sizes(weights)))
    if named != (0 if odd else m.num_row_groups):
        raise FormatError("%d of %d row groups have statistics of the partition" % (named, m.num_row_groups))


def rows_of(table):
    import pyarrow as pa
    ts = table["ts"].cast(pa.int64())
    yield from zip(*(c.to_pylist() for c in (table["partition"], table["offset"], table["transaction_id"], ts, table["payload"])))


def add_weights(appends, rows):
    """Adds the rows' weights to appends, a list of ((partition, timestamp), weights of the append's records)."""
    for partition, _, tx, ts, payload in rows:
        if not appends or appends[-1][0] != (partition, ts):
            appends.append(((partition, ts), []))
        appends[-1][1].append(64 + len(tx.encode()) + len(partition.encode()) + len((payload or "null").encode()))


def group_sizes(appends):
    """Returns the number of rows of each row group. An append is the list of its records' weights."""
    sizes, room = [], 0
    for append in appends:
        total = sum(append)
        if total <= room:
            sizes[-1] += len(append)
            room -= total
            continue
        parts = -(-total // GROUP_WEIGHT)
        ends = [total * (i + 1) // parts for i in range(parts)]
        positions = itertools.accumulate(append[:-1], initial=0)
        sizes += [len(list(rows)) for _, rows in itertools.groupby(bisect.bisect_right(ends, p) for p in positions)]
        room = GROUP_WEIGHT - total
    return sizes


def old_group_sizes(appends, columns):
    """Like group_sizes, for versions 1 and 2 of the layout."""
    sizes, room = [], 0
    for weight in itertools.chain.from_iterable(appends):
        if weight + 9 * columns > room or sizes[-1] == OLD_GROUP_ROWS:
            sizes.append(0)
            room = OLD_GROUP_WEIGHT
        sizes[-1] += 1
        room -= weight + 9 * columns
    return sizes


def compare_cells(columns, table, rows):
    """Compares the cells of decimal and date columns with the rows' payloads."""
    for row, stored in zip(rows, zip(*(table[c["name"]].to_pylist() for c in columns))):
        try:
            expected = cells.expected(columns, row[4])
        except RecursionError:
            continue  # deeper than this interpreter reads
        except ValueError as e:
            raise FormatError("the payload of %s/%d is not JSON: %s" % (row[0], row[1], e))
        for column, got, want in zip(columns, stored, expected):
            if got != want:
                raise FormatError("%s/%d has %s in column %s, but its payload gives %s" % (row[0], row[1], got, column["name"], want))


def raw_values(kind, array):
    """Returns the values of a typed column as Parquet stores them, without the NULLs."""
    array = array.drop_null()
    if cells.digits(kind):
        return [int(v.scaleb(cells.digits(kind)[1])) for v in array.to_pylist()]
    return array.cast({"double": "double", "date": "int32"}.get(kind, "int64")).to_pylist()


def typed_chunk(g, c, column, array):
    """Checks the statistics of a typed column's chunk."""
    s = c.statistics
    got = s and ((s.min_raw, s.max_raw) if s.has_min_max else None, s.null_count)
    want = None
    if column["type"] not in ("string", "boolean"):
        values = raw_values(column["type"], array)
        want = ((min(values), max(values)) if values else None, array.null_count)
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
