// Requests to the console's handler, at addresses relative to the page.

const silenceMax = 30_000; // the handler sends something every 5 s
const retryAfter = 1500;

export function address(route, query = {}) {
  const url = new URL(`api/${route}?${new URLSearchParams(query)}`, location.href);
  url.username = url.password = ''; // fetch refuses them
  return url.href;
}

async function request(url, options) {
  const response = await fetch(url, options).catch(() => {
    throw new Error('The console does not respond.');
  });
  if (!response.ok) throw new Error((await response.text()).trim().slice(0, 1000) || `HTTP ${response.status}`);
  return response;
}

export async function get(route, query) {
  return (await request(address(route, query))).json();
}

export async function post(route, body, { query, signal } = {}) {
  const options = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body), signal };
  return (await request(address(route, query), options)).json();
}

// EventSource would give up at an error status, and not tell its text.
async function* events(url, signal) {
  const reader = (await request(url, { signal })).body.pipeThrough(new TextDecoderStream()).getReader();
  for (let pending = ''; ;) {
    const { value, done } = await reader.read().catch(() => {
      throw new Error('The connection to the console broke.');
    });
    if (done) return;
    const parts = (pending + value).split('\n\n');
    pending = parts.pop();
    for (const part of parts) yield JSON.parse(part.slice('data: '.length));
  }
}

const visibilityChange = () => new Promise(resolve => document.addEventListener('visibilitychange', resolve, { once: true }));

/**
 * Follows a stream until the signal aborts, and connects again when it ends. onEvent is told whether an event is the first of a connection.
 * A hidden tab has no connection.
 */
export async function follow(route, query, signal, onEvent, onError) {
  while (!signal.aborted) {
    if (document.hidden) {
      await visibilityChange();
      continue;
    }
    const attempt = new AbortController();
    const stop = () => attempt.abort();
    signal.addEventListener('abort', stop, { signal: attempt.signal });
    document.addEventListener('visibilitychange', stop, { signal: attempt.signal });
    let watchdog = setTimeout(stop, silenceMax);
    let first = true;
    try {
      for await (const event of events(address(route, query), attempt.signal)) {
        if (signal.aborted) break;
        clearTimeout(watchdog);
        watchdog = setTimeout(stop, silenceMax);
        onEvent(event, first);
        first = false;
      }
    } catch (error) {
      if (!signal.aborted && !document.hidden) onError(error);
    }
    clearTimeout(watchdog);
    stop();
    await new Promise(resolve => setTimeout(resolve, retryAfter));
  }
}
