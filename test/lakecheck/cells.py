"""Computes the cells of decimal and date columns from payloads, as docs/reference/formats.md 7.4 says."""

import datetime
import decimal
import json
import re

ENVELOPE = '{"kafka":1,"timestamp":'
ENVELOPE_FIELDS = {"timestamp", "key", "keyBase64", "text", "valueBase64", "value"}
NUMBER = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
DATE = re.compile(r"([0-9]{4})-([0-9]{2})-([0-9]{2})")

# Both types treat a number like a string with the same text. Of two fields with one name, the first counts.
DECODER = json.JSONDecoder(parse_int=str, parse_float=str, object_pairs_hook=lambda pairs: dict(reversed(pairs)))
# Keeps every digit. An exponent beyond its range gives infinity or zero.
EXACT = decimal.Context(prec=decimal.MAX_PREC, Emax=decimal.MAX_EMAX, Emin=decimal.MIN_EMIN, traps=[])


def digits(kind):
    """Returns the precision and the scale of a decimal type, or None for another type."""
    m = re.fullmatch(r"decimal\(([1-9][0-9]?),([0-9][0-9]?)\)", kind)
    return m and (int(m[1]), int(m[2]))


def is_computed(column):
    return column["type"] == "date" or bool(digits(column["type"]))


def expected(columns, payload):
    """Returns a Decimal, a date or None for each column. payload is JSON text, or None."""
    payload = payload or "null"
    document, is_envelope = DECODER.decode(payload), payload.startswith(ENVELOPE)
    return [cell(c["type"], field(c, document, is_envelope)) for c in columns]


def field(column, document, is_envelope):
    # These types are younger than the rules under which a column without a root reads only the payload.
    path, root = column["path"], column.get("from")
    if root == "envelope" and not is_envelope:
        return None
    if is_envelope and (root == "value" or (not root and path[0] not in ENVELOPE_FIELDS)):
        path = ["value"] + path
    for name in path:
        document = document.get(name) if isinstance(document, dict) else None
    return document


def cell(kind, text):
    if not isinstance(text, str):
        return None
    return date_cell(text) if kind == "date" else decimal_cell(text, *digits(kind))


def decimal_cell(text, precision, scale):
    if not NUMBER.fullmatch(text):
        return None
    # ROUND_HALF_UP rounds away from zero. quantize gives NaN if the result has too many digits.
    context = decimal.Context(prec=precision, rounding=decimal.ROUND_HALF_UP, traps=[])
    rounded = context.quantize(EXACT.create_decimal(text), decimal.Decimal(1).scaleb(-scale))
    return rounded if rounded.is_finite() else None


def date_cell(text):
    m = DATE.fullmatch(text)
    try:
        return m and datetime.date(*map(int, m.groups()))
    except ValueError:
        return None
