// The commands that the pages print. Without --broker, a pasted command would act on the broker that
// the user's shell happens to name, which may be another cluster's.

import * as format from "./format.js";

// The other commands, such as `queen lake cat` and `queen token`, have no flag --broker.
const TAKES_BROKER =
  /^(status|push|tail|consume|backup|(queue|group|dlq|sink|cluster) \S+|lake (ddl|verify|replay|resume|drop|wait))\b/;

// Flags end at the first " -- " or " > " outside of quotes.
const UP_TO_LAST_FLAG = /^(?:'[^']*'|\\.|[^'\\])*?(?= -- | > |$)/s;

const quote = (text) => (/^[\w./:@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

// withBroker adds --broker to a `queen` command, which may follow lines with settings. It returns any
// other text unchanged.
export function withBroker(command, broker = location.origin) {
  const [, words = ""] = /^queen (.*)/m.exec(command) ?? [];
  if (!TAKES_BROKER.test(words)) return command;
  return command.replace(UP_TO_LAST_FLAG, (head) => `${head.replace(/ --broker$/, "")} --broker ${quote(broker)}`);
}

// otherBroker returns a placeholder if advice sends a command to an address that the page does not
// know. `rest` is the text after the command. `foreign` means that the advice is about another tenant.
export function otherBroker(command, rest = "", foreign = false) {
  if (/^queen cluster (add|promote)/.test(command) || rest.startsWith(" against ")) return "MEMBER_ADDRESS";
  return foreign && rest.startsWith(" with an API key") ? "PROXY_ADDRESS" : undefined;
}

// operand returns a queue's name as the end of a shell command. It returns "", which stands for all queues,
// for a name that is unsafe to paste even in quotes: one with hidden characters, or with a backslash (fish).
export function operand(name) {
  if (!name || name.includes("\\") || format.visible(name) !== name) return "";
  return name.startsWith("-") ? ` -- ${quote(name)}` : ` ${quote(name)}`;
}
