// Requests to the console's handler, at addresses relative to the page.

export const silenceMax = 30_000; // the handler sends something every 5 s
const retryAfter = 1500;
const connectionWait = 1500;

export const address = (route, query = {}) => new URL(`api/${route}?${new URLSearchParams(query)}`, location.href).href;

async function request(url, options, silence = 'The console does not respond.') {
  const response = await fetch(url, options).catch(() => {
    throw new Error(silence);
  });
  if (!response.ok) throw new Error((await response.text()).trim().slice(0, 1000) || `HTTP ${response.status}`);
  return response;
}

// A browser opens six connections to a host, for all its pages together, and each visible page holds one with its stream.
// If a request waits, and not even the icon can be fetched, all pages drop their streams, which then connect again.
const toPages = new BroadcastChannel('streams');
const fromPages = new BroadcastChannel('streams'); // a channel does not hear its own messages

function freeConnections() {
  fetch(address('../assets/icon.svg'), { method: 'HEAD', cache: 'no-store', signal: AbortSignal.timeout(connectionWait) })
    .catch(() => toPages.postMessage('drop'));
}

async function call(url, options, silence) {
  const waiting = setTimeout(freeConnections, connectionWait);
  try {
    return await (await request(url, options, silence)).json();
  } finally {
    clearTimeout(waiting);
  }
}

export const get = (route, query, signal) => call(address(route, query), { signal });

/** With once, the request has a key by which the console refuses a copy. A browser sends one by itself if the connection breaks. */
export function post(route, body, { query, signal, once = false } = {}) {
  const headers = { 'Content-Type': 'application/json' };
  if (once) headers['Idempotency-Key'] = crypto.getRandomValues(new Uint32Array(4)).join('-');
  const silence = once ? 'The console does not respond. The request may have taken effect.' : undefined;
  return call(address(route, query), { method: 'POST', headers, body: JSON.stringify(body), signal }, silence);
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

/** Calls ask, again after each pause, until the signal aborts. A hidden tab asks nothing. */
export async function repeat(pause, signal, ask) {
  while (!signal.aborted) {
    if (document.hidden) {
      await visibilityChange();
      continue;
    }
    await ask();
    await new Promise(resolve => setTimeout(resolve, pause));
  }
}

/**
 * Follows a stream until the signal aborts, and connects again when it ends. onEvent is told whether an event is the first of a connection.
 * A hidden tab has no connection.
 */
export function follow(route, query, signal, onEvent, onError) {
  repeat(retryAfter, signal, async () => {
    const attempt = new AbortController();
    const stop = () => attempt.abort();
    signal.addEventListener('abort', stop, { signal: attempt.signal });
    document.addEventListener('visibilitychange', stop, { signal: attempt.signal });
    const giveUp = () => {
      onError(new Error('The console does not respond.'));
      stop();
    };
    let watchdog = setTimeout(giveUp, silenceMax);
    let first = true;
    try {
      for await (const event of events(address(route, query), attempt.signal)) {
        if (signal.aborted) break;
        clearTimeout(watchdog);
        watchdog = setTimeout(giveUp, silenceMax);
        // Not sooner, or on a slow link, where the icon is always late, a stream would never get an event.
        if (first) fromPages.addEventListener('message', stop, { signal: attempt.signal });
        onEvent(event, first);
        first = false;
      }
    } catch (error) {
      if (!attempt.signal.aborted) onError(error);
    }
    clearTimeout(watchdog);
    stop();
  });
}
