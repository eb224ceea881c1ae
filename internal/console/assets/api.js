// Requests to the broker, the token, and the addresses of the pages.

import { TIME_FORMS } from "./format.js";
import { parseMessages } from "./payload.js";

const { useEffect, useState } = preactHooks;

export const POLL_INTERVAL_MS = 2000;
const READ_TIMEOUT_MS = 15000;
const ACTION_TIMEOUT_MS = 45000; // the broker gives up after 30 s
const MAX_RETRY_DELAY_MS = 5000;
// A page of 25 messages can have over 1 GB, so the console stops reading after about 8 MB.
const MAX_LIST_LENGTH = 8e6;
const MAX_GROUPS_LENGTH = 2e6; // about 5,000 groups, of possibly millions

// restAfter returns how many milliseconds to wait after an expensive poll that began at `started`.
// A page then keeps the broker busy for a fifth of the time. The limit is for a laptop that slept.
// A poll that has `failed` has usually waited for a timeout, and its error must not stay for a minute.
export const restAfter = (started, failed) =>
  Math.min(4 * (performance.now() - started), failed ? MAX_RETRY_DELAY_MS : 4 * READ_TIMEOUT_MS);

// The token lasts as long as the tab. The token is not a cookie, so no other site can make a
// request with it.
export const token = {
  get: () => sessionStorage.getItem("token"),
  set: (value) => sessionStorage.setItem("token", value),
  clear: () => sessionStorage.removeItem("token"),
};

// queryString leaves out the values that are empty, false or 0. To keep a 0, pass it as a string.
function queryString(params) {
  const text = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return text && `?${text}`;
}

// link returns the address of a page. Names go into the query and not into the path, because a
// browser would remove a name such as ".." from a path.
export const link = (page, params = {}) => `#/${page}${queryString(params)}`;

// currentRoute returns the page and the parameters of the browser's address.
export function currentRoute() {
  const [page, query] = location.hash.slice(2).split("?");
  return { page, params: Object.fromEntries(new URLSearchParams(query)) };
}

// useRemembered is like useState, but also stores the value in the browser's history. So the back
// button returns to the same page of a list. `name` must be unique within a page.
export function useRemembered(name, initial) {
  const [value, setValue] = useState(history.state?.[name] ?? initial);
  function remember(next) {
    history.replaceState({ ...history.state, [name]: next }, "");
    setValue(next);
  }
  return [value, remember];
}

// docLink returns the address of a reference such as docs/reference/status.md#disk-full (see docs/docs.go).
export const docLink = (reference) =>
  `console/${reference.replace("docs/", "").replaceAll("/", "-").replace(".md", ".html")}`;

// inFilterWords words the broker's error about the parameter `from` or `to` as the filters do.
const inFilterWords = (message = "") =>
  message.replace(/^(from|to)( is .*, but must be )a time such as \S+$/, (_, name, middle) =>
    `"${name === "from" ? "From" : "Before"}"${middle}${TIME_FORMS}`);

// request returns the body of a response, as `read` decodes it. On failure it throws an error whose
// `status` is the HTTP status, or 0 if there was no response, and whose `code` is the broker's.
async function request(path, options, read = (response) => response.json()) {
  let response, body;
  try {
    response = await fetch(`api/v1/${path}`, {
      headers: token.get() ? { Authorization: `Bearer ${token.get()}` } : {},
      signal: AbortSignal.timeout(READ_TIMEOUT_MS),
      cache: "no-store",
      ...options,
    });
    body = await (response.ok ? read(response) : response.json());
  } catch {
    const status = response?.ok === false ? response.status : 0;
    throw Object.assign(new Error(status ? `HTTP ${status}` : "This node does not respond."), { status });
  }
  if (response.ok) return body;
  throw Object.assign(new Error(inFilterWords(body.error)), { status: response.status, code: body.code });
}

// readMessages reads a list of messages or dead letters. If the response is too long, readMessages
// stops early and sets `cut`. A list that was cut still has at least one message.
async function readMessages(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (let limit = MAX_LIST_LENGTH; ; limit *= 2) {
    while (text.length < limit) {
      const { done, value } = await reader.read();
      if (done) return parseMessages(text, true);
      text += value;
    }
    const list = parseMessages(text, false);
    if (list.messages.length > 0) {
      await reader.cancel();
      return { ...list, cut: true };
    }
  }
}

// readGroups reads a list of groups. If the response is too long, it stops early and sets `cut`.
async function readGroups(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  while (text.length < MAX_GROUPS_LENGTH) {
    const { done, value } = await reader.read();
    if (done) return { groups: JSON.parse(text) };
    text += value;
  }

  await reader.cancel();
  return { groups: JSON.parse(`${text.slice(0, text.lastIndexOf(',{"name":', MAX_GROUPS_LENGTH))}]`), cut: true };
}

// post carries out an action, given the segments of its path. All actions need read-write access.
export async function post(segments, body = {}) {
  // A browser would turn the seek of a partition named ".." into a seek of the whole queue.
  const dots = segments.find((segment) => segment === "." || segment === "..");
  if (dots) throw new Error(`A browser cannot send the name "${dots}" in a path. Use the \`queen\` command.`);
  const options = { method: "POST", body: JSON.stringify(body), signal: AbortSignal.timeout(ACTION_TIMEOUT_MS) };
  try {
    return await request(segments.map(encodeURIComponent).join("/"), options);
  } catch (error) {
    if (error.status === 403 && /insufficient permissions|scopes of this API key/i.test(error.message)) {
      error.message = "Nothing was changed: this action needs read-write access, which your token lacks. " +
        "Sign out, and sign in with a token or API key that has it (docs/security.md#roles).";
    }
    if (error.status === 0 && !body.dryRun) {
      error.message += " The action may have been carried out, so check before you repeat it.";
    }
    throw error;
  }
}

// isFinal reports whether a request that has failed would fail again.
export const isFinal = (error) => error.status === 400 || error.status === 401;

// useResource loads a path, and polls the path while the tab is visible. Polling stops once
// `until(data)` is true. A change of `version` loads the path again. The result keeps the old data
// until new data arrives, also beside an `error`. `stale` is true while the data belongs to another
// path or version. `hasError(data)` tells whether a response reports a failure. Without a path, nothing
// is loaded.
function useResource(path, { until, hasError, expensive = false, version, read }) {
  const [result, setResult] = useState({});
  useEffect(() => {
    let timer;
    let active = true;
    async function load(first) {
      const started = performance.now();
      let failed;
      if (first || !document.hidden) {
        try {
          const data = await request(path, {}, read);
          if (active) setResult({ data, at: new Date(), path, version });
          failed = hasError?.(data);
          if (!failed && until?.(data)) return;
        } catch (error) {
          failed = true;
          if (active) setResult((last) => ({ ...last, error }));
          if (isFinal(error)) return;
        }
      }
      // All views poll at the same moment, so that they show the same state.
      const tick = POLL_INTERVAL_MS - (Date.now() % POLL_INTERVAL_MS);
      if (active) timer = setTimeout(load, expensive ? Math.max(tick, restAfter(started, failed)) : tick);
    }
    if (path) load(true);
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [path, version]);
  return { ...result, stale: result.path !== path || result.version !== version };
}

// useView loads one of the console's own routes.
export const useView = (view, params, options = {}) => useResource(`console/${view}${queryString(params)}`, options);

// getView loads one of the console's own routes once.
export const getView = (view, params) => request(`console/${view}${queryString(params)}`);

// useGroups loads all consumer groups of the caller's tenant.
export const useGroups = () => useResource("consumer-groups", { expensive: true, read: readGroups });

// useErasure loads the latest erasure of a queue, if `queue` is set.
export const useErasure = (queue) => useResource(queue && `sinks/erase${queryString({ queue })}`, {});

// useMessages loads a page of the route `messages` or `dlq`. It polls only while the page is empty,
// because payloads are large.
export const useMessages = (route, params, version) =>
  useResource(`${route}${queryString(params)}`, {
    until: (list) => list.messages.length > 0,
    expensive: true,
    version,
    read: readMessages,
  });
