// Requests to the broker, the token, and the addresses of the pages.

const { useEffect, useState } = preactHooks;

const POLL_INTERVAL_MS = 2000;
const REQUEST_TIMEOUT_MS = 15000;

// The token lasts as long as the tab. It is no cookie, so no other site can make a request with it.
export const token = {
  get: () => sessionStorage.getItem("token"),
  set: (value) => sessionStorage.setItem("token", value),
  clear: () => sessionStorage.removeItem("token"),
};

function queryString(params) {
  const text = new URLSearchParams(Object.entries(params).filter(([, value]) => value)).toString();
  return text && `?${text}`;
}

// link returns the address of a page. Names are parameters, because a browser rewrites the path "..".
export const link = (page, params = {}) => `#/${page}${queryString(params)}`;

// get returns the body of a view. Its error has the HTTP status, or 0 if there was no response.
export async function get(view, params = {}) {
  let response, body;
  try {
    response = await fetch(`api/v1/console/${view}${queryString(params)}`, {
      headers: token.get() ? { Authorization: `Bearer ${token.get()}` } : {},
      signal: AbortSignal.timeout(REQUEST_TIMEOUT_MS),
    });
    body = await response.json();
  } catch {
    const status = response?.ok === false ? response.status : 0;
    throw Object.assign(new Error(status ? `HTTP ${status}` : "This node does not respond."), { status });
  }
  if (!response.ok) throw Object.assign(new Error(body.error), { status: response.status });
  return body;
}

// useView loads a view and polls it while the tab is visible. With `once`, it stops at the first
// success. A change of `version` loads it again. The last data stays until new data replaces it.
export function useView(view, params, { once = false, version } = {}) {
  const [result, setResult] = useState({});
  useEffect(() => {
    let timer;
    let active = true;
    async function load(first) {
      if (first || !document.hidden) {
        try {
          const data = await get(view, params);
          if (active) setResult({ data, at: new Date() });
          if (once) return;
        } catch (error) {
          if (active) setResult((last) => ({ ...last, error }));
          if (error.status === 401) return;
        }
      }
      // All views poll at the same moment, so that they show the same state.
      if (active) timer = setTimeout(load, POLL_INTERVAL_MS - (Date.now() % POLL_INTERVAL_MS));
    }
    load(true);
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [view, queryString(params), version]);
  return result;
}
