// Numbers and times as text. A missing value is a dash.

const orDash = (format) => (value) => (value == null || value === "" ? "–" : format(value));

export const count = orDash((n) => n.toLocaleString("en-US"));

// A Kafka group's lag is unknown in partitions without a committed offset, and a queue may have too many groups
// to compare.
const isLagPartial = (of) => of.partitionsWithUnknownLag > 0 || of.lagPartial;

const atLeast = (isPartial, text) => (isPartial ? `≥ ${text}` : text);

// lag is the lag of a group or a queue, and lagAge is the age of its oldest message.
export const lag = (n, of) => count(n) + (isLagPartial(of) ? " + unknown" : "");

export const lagAge = (seconds, of) => atLeast(seconds != null && isLagPartial(of), duration(seconds));

export const plural = (n, noun) => `${count(n)} ${noun}${n === 1 ? "" : "s"}`;

export const upTo = (n, noun) => (n > 0 ? "up to " : "") + plural(n, noun);

export const compact = orDash((n) =>
  n.toLocaleString("en-US", { notation: n < 10000 ? "standard" : "compact", maximumSignificantDigits: 3 }),
);

export const rate = orDash((n) => `${compact(n)}/s`);

// Sizes have decimal units, as in `queen status` and `queen bench`.
export const bytes = orDash((n) => {
  const units = ["B", "kB", "MB", "GB", "TB"];
  const i = Math.min(Math.floor(Math.log10(Math.max(n / 0.9995, 1)) / 3), units.length - 1);
  const value = n / 1000 ** i;
  return `${value.toFixed(i > 0 && value < 99.95 ? 1 : 0)} ${units[i]}`;
});

export const bytesPerSecond = orDash((n) => `${bytes(n)}/s`);

// A sink's rate is measured at its commits. So 0 only means that there is no recent commit.
export const megabytesPerSecond = (n) => bytesPerSecond(n ? n * 1e6 : null);

// lakeRecords and lakeBytes show what a lake has. A total that is counted only from some window on is
// a lower bound.
export const lakeRecords = orDash((t) => atLeast(t.recordsSince || t.recordsPartial, count(t.records)));

export const lakeBytes = orDash((t) => atLeast(t.bytesSince || t.bytesPartial, bytes(t.bytes)));

export const duration = orDash((seconds) => {
  if (seconds < 10) return `${Number(seconds.toFixed(seconds < 1 ? 2 : 1))} s`;
  const s = Math.round(seconds);
  const two = (whole, unit, rest, restUnit) => `${Math.floor(whole)} ${unit}${rest ? ` ${rest} ${restUnit}` : ""}`;
  if (s < 60) return `${s} s`;
  if (s < 3600) return two(s / 60, "min", s % 60, "s");
  if (s < 86400) return two(s / 3600, "h", Math.floor(s / 60) % 60, "min");
  return two(s / 86400, "d", Math.floor(s / 3600) % 24, "h");
});

// time shortens an ISO timestamp to seconds. The time stays in UTC, like the keys in the lake.
export const time = orDash((iso) => iso.slice(0, 19).replace("T", " "));

export const TIME_EXAMPLE = "2026-10-03 06:00, or 15m";
export const TIME_FORMS = "a time such as 2026-10-03 06:00, or an age such as 90s, 15m, 2h or 7d";

// parseTime converts a time, or an age such as 15m, to ISO 8601. A time without a zone is in UTC.
// parseTime returns any other text unchanged, for the broker to reject.
export function parseTime(input) {
  const text = input?.trim() || undefined;
  const age = /^(\d{1,5})([smhd])$/.exec(text);
  if (age) return new Date(Date.now() - age[1] * { s: 1, m: 60, h: 3600, d: 86400 }[age[2]] * 1000).toISOString();
  const parts = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d)(:\d\d(?:\.\d+)?)?)?(Z|[+-]\d\d:\d\d)?$/.exec(text);
  if (!parts) return text;
  const [, day, minute = "00:00", second = ":00", zone = "Z"] = parts;
  return `${day}T${minute}${second}${zone}`;
}

// visible escapes the characters that would hide or reorder the text of a name. The two joiners stay,
// because Persian words and many emoji are written with them.
export const visible = (text) =>
  text.replace(/(?![\u200c\u200d])[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);

// visibleLines is like visible, but keeps the line breaks and tabs of a text such as a stack trace.
export const visibleLines = (text) => text.replaceAll("\r\n", "\n").replace(/[^\n\t]+/g, visible);

// sentence capitalizes an error message, and ends it with a full stop.
export const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1) + (/[.?]$/.test(text) ? "" : ".");
