// The rows that the handler has pushed for the current view, by keys such as "status" and "topic/orders".

import { follow } from './api.js';
import { redraw } from './dom.js';

const rows = new Map();
let unconfirmed = new Set(); // the keys of the rows that only an earlier connection has sent
let watching;
let held; // {rows, since}: a copy of the rows, which the page shows while the viewer may aim at a box (hold.js)

/** problem says why the rows are out of date; current says that they are of this view. */
export const connection = { problem: '', current: false };

export const isOutdated = () => Boolean(connection.problem || row('status')?.problem);
export const heldSince = () => held?.since;
export const row = key => (key === 'status' ? rows : held?.rows ?? rows).get(key);
export const all = kind => [...held?.rows ?? rows].filter(([key]) => key.startsWith(`${kind}/`)).map(([, value]) => value);

/** Says whether the console has 'kafka' or 'zookeeper', or allows 'writes' or 'faults'. */
export const offers = feature => Boolean(row('console')?.[feature]);

/** Returns a text that says that something does not exist, unless the console cannot know that now. */
export function unlessUnread(text, ...problems) {
  const status = row('status');
  return status?.problem || problems.some(name => status?.[name]) ? 'This cannot be read now.' : text;
}

/** Says whether the rows show the outcome of a write, and their held copy does not. */
export const holdHidesWrite = () => rows.has('detail') && row('detail')?.writes !== rows.get('detail').writes;

export function hold(wanted) {
  if (wanted === Boolean(held)) return;
  held = wanted ? { rows: new Map(rows), since: new Date() } : null;
  redraw();
}

/** Replaces the stream. With refine the view stays the same, and keeps its detail until the new one comes. */
export function watch(query, { refine = false } = {}) {
  hold(false);
  watching?.abort();
  watching = new AbortController();
  connection.current &&= refine;
  follow('watch', query, watching.signal, apply, error => {
    connection.problem = error.message;
    redraw();
  });
}

// A new connection of the same view keeps the rows until it has figures of its own, so that the page stays as the viewer has left it.
function apply(event, first) {
  if (first) {
    if (!connection.current) rows.clear();
    rows.delete('problem');
    unconfirmed = new Set([...rows.keys()].filter(key => key !== 'detail'));
  }
  for (const [key, value] of Object.entries(event)) {
    unconfirmed.delete(key);
    if (value === null) rows.delete(key);
    else rows.set(key, value);
  }
  if (event.status && !event.status.problem) {
    for (const key of unconfirmed) rows.delete(key);
    unconfirmed.clear();
  }
  if (event.problem) rows.delete('detail');
  Object.assign(connection, { problem: '', current: true });
  redraw();
}
