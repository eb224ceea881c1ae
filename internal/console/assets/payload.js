// Payloads as text. JSON.parse would turn 9007199254740993 into 9007199254740992 and 42.00 into 42,
// so no payload is ever parsed. These functions only look for the ends of strings and brackets.

import { visible } from "./format.js";

// The indentation stops growing at this depth. Otherwise 10,000 nested arrays would need 200 MB of
// spaces.
const MAX_INDENT = 16;

// stringEnd returns the index after the string whose opening quote is at `start`.
function stringEnd(text, start) {
  let i = start + 1;
  while (i < text.length && text[i] !== '"') i += text[i] === "\\" ? 2 : 1;
  return i + 1;
}

// valueEnd returns the index of the comma or brace after the value of an object's field. It
// returns -1 if the text ends first.
export function valueEnd(text, start) {
  let depth = 0;
  for (let i = start; i < text.length; i++) {
    const c = text[i];
    if (depth === 0 && (c === "," || c === "}")) return i;
    if (c === '"') i = stringEnd(text, i) - 1;
    if (c === "{" || c === "[") depth++;
    if (c === "}" || c === "]") depth--;
  }
  return -1;
}

// parseMessages parses a list of messages or dead letters, and returns each payload as text. If
// `complete` is false, the text may end anywhere. The last message that has begun is then left out,
// so the list always has a next page.
export function parseMessages(text, complete) {
  // Each message ends with the fields `data`, `kafka` if it is a Kafka record, and `payload`. The
  // pattern cannot match inside a string, because quotes in a string are escaped.
  const field = /,"(data|payload)":/g;
  const payloads = [];
  let envelope = ""; // the text up to `position`, without the payloads
  let position = 0;
  let lastMessageEnd = 0; // an index into envelope
  for (let match = field.exec(text); match; match = field.exec(text)) {
    let end = valueEnd(text, field.lastIndex);
    if (end >= 0 && text.startsWith(',"kafka":', end)) end = valueEnd(text, end + 1);
    if (end < 0 || (!complete && match[1] === "payload" && !text.startsWith("},{", end))) break;
    envelope += text.slice(position, match.index);
    if (match[1] === "payload") {
      payloads.push(text.slice(field.lastIndex, end));
      lastMessageEnd = envelope.length;
    }
    position = end;
    field.lastIndex = end;
  }
  if (!complete && payloads.length === 0) return { messages: [] };
  const list = JSON.parse(complete ? envelope + text.slice(position) : `${envelope.slice(0, lastMessageEnd)}}]}`);
  list.messages.forEach((message, i) => (message.payload = payloads[i]));
  return list;
}

// indent formats JSON text, which may be cut off. It changes only the white space between tokens.
export function indent(text) {
  let out = "";
  let depth = 0;
  let previous = "";
  for (let i = 0; i < text.length; i++) {
    const c = text[i];
    if (" \t\r\n".includes(c)) continue;
    const opened = previous === "{" || previous === "[";
    const closes = c === "}" || c === "]";
    if (closes) depth = Math.max(0, depth - 1);
    // An empty object or array stays on one line.
    if (previous === "," || opened !== closes) out += `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
    if (previous === ":") out += " ";
    if (c === "{" || c === "[") depth++;
    const end = c === '"' ? stringEnd(text, i) : i + 1;
    out += text.slice(i, end);
    i = end - 1;
    previous = c;
  }
  return out;
}

// unescapeText replaces escapes such as \u00f6 in JSON text with their characters. The escapes stay
// for quotes, backslashes, unpaired surrogates and characters that would hide or reorder text.
export const unescapeText = (text) =>
  text.replace(/\\ud[89ab][\da-f]{2}\\ud[c-f][\da-f]{2}|\\u[\da-f]{4}|\\./gi, (escape) => {
    if (escape.length === 2) return escape;
    const character = String.fromCharCode(...escape.split(/\\u/i).slice(1).map((hex) => parseInt(hex, 16)));
    return /["\\\p{Cs}]/u.test(character) || visible(character) !== character ? escape : character;
  });
