// The rows that the handler has pushed for the current view, by keys such as "status" and "topic/orders".

import { follow } from './api.js';
import { redraw } from './dom.js';

const rows = new Map();
let watching;

/** problem says why the rows are out of date; current says that they are of this view. */
export const connection = { problem: '', current: false };

export const row = key => rows.get(key);
export const all = kind => [...rows].filter(([key]) => key.startsWith(`${kind}/`)).map(([, value]) => value);

/** Says whether the console has 'kafka' or 'zookeeper', or allows 'writes' or 'faults'. */
export const offers = feature => Boolean(row('console')?.[feature]);

/** Replaces the stream. With refine the view stays the same, and keeps its detail until the new one comes. */
export function watch(query, { refine = false } = {}) {
  watching?.abort();
  watching = new AbortController();
  connection.current &&= refine;
  follow('watch', query, watching.signal, apply, error => {
    connection.problem = error.message;
    redraw();
  });
}

function apply(event, first) {
  if (first) {
    const detail = connection.current && rows.get('detail');
    rows.clear();
    if (detail) rows.set('detail', detail);
  }
  for (const [key, value] of Object.entries(event)) {
    if (value === null) rows.delete(key);
    else rows.set(key, value);
  }
  if (event.problem) rows.delete('detail');
  Object.assign(connection, { problem: '', current: true });
  redraw();
}
