// Reads the envelope in which Queen stores a Kafka record (docs/reference/formats.md). Like a
// payload, a JSON value is never parsed, so it keeps its digits.

import { valueEnd } from "./payload.js";

const START = /^\{"kafka":1,"timestamp":(-?\d+)/;
const FIELDS = ["key", "keyBase64", "headers", "suffix", "text", "valueBase64", "typed", "value"]; // in this order

// readBytes returns { kind, text } for a key, a header or a value. Binary data becomes hexadecimal.
function readBytes(text, base64) {
  if (text === undefined && base64 === undefined) return { kind: "null", text: "" };
  if (typeof (text ?? base64) !== "string") throw new TypeError("not a string");
  if (typeof text === "string") return { kind: text ? "text" : "empty", text };
  return { kind: "hex", text: Array.from(atob(base64), (c) => c.charCodeAt().toString(16).padStart(2, "0")).join(" ") };
}

// splitFields returns the JSON text of each whole field from `position` on, and the rest of the text.
function splitFields(text, position) {
  const fields = {};
  for (const name of FIELDS) {
    const label = `,"${name}":`;
    if (!text.startsWith(label, position)) continue;
    const end = valueEnd(text, position + label.length);
    if (end < 0) break;
    fields[name] = text.slice(position + label.length, end);
    position = end;
  }
  return { fields, rest: text.slice(position) };
}

// cutValue returns the beginning of the value, given the field in which an envelope is cut off.
function cutValue(rest) {
  const json = /^,"value":(.+)/s.exec(rest);
  if (json) return { kind: "json", text: json[1] };

  const text = /^,"text":("(?:[^"\\]|\\[^u]|\\u.{4})+)/.exec(rest);
  if (text) return readBytes(JSON.parse(`${text[1]}"`));

  const base64 = /^,"valueBase64":"((?:[^"]{4})+)/.exec(rest);
  if (base64) return readBytes(undefined, base64[1]);
  return rest.startsWith(',"headers":') ? { kind: "cut off", text: "" } : null;
}

// parseKafka returns { timestamp, key, headers, value }. It returns null if the payload only looks
// like an envelope, or is truncated within its key.
export function parseKafka(payload, truncated) {
  const start = START.exec(payload);
  if (!start) return null;
  const { fields, rest } = splitFields(payload, start[0].length);
  const parse = (name) => fields[name] && JSON.parse(fields[name]);

  try {
    let value = fields.value ? { kind: "json", text: fields.value } : readBytes(parse("text"), parse("valueBase64"));
    if (rest !== "}") value = truncated ? cutValue(rest) : null;
    if (value?.kind === "null") value.kind = "tombstone";

    const header = (h) => ({ name: readBytes(h.name, h.nameBase64), value: readBytes(h.value, h.valueBase64) });
    const milliseconds = Number(start[1]);
    return value && {
      timestamp: (milliseconds >= 0 && new Date(milliseconds).toJSON()) || start[1],
      key: readBytes(parse("key"), parse("keyBase64")),
      headers: (parse("headers") ?? []).map(header),
      value,
    };
  } catch {
    return null; // a field has the wrong type
  }
}
