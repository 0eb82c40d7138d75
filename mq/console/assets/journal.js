// What has changed since the page was opened. A cluster heals faster than one can watch all its figures.

import { h } from './dom.js';
import { clock, count, plural } from './format.js';
import { brokerList, serverList } from './machines.js';
import { row } from './store.js';
import { badge, card } from './widgets.js';

const entriesMax = 12;
const last = new Map();
let entries = [];

/** The state of all partitions, as a text and its tone. */
export function replication({ problem, offline, underReplicated }) {
  if (problem) return ['not known', 'bad'];
  if (offline) return [`${plural(offline, 'partition')} offline`, 'bad'];
  return underReplicated ? [`${count(underReplicated)} under-replicated`, 'warn'] : ['all in sync', 'good'];
}

export function noteChanges() {
  const subjects = [...serverList(), ...brokerList()];
  if (row('status')) subjects.push({ title: 'Partitions', state: replication(row('status')) });
  for (const { title, state: [text, tone] } of subjects) {
    if (last.has(title) && last.get(title) !== text) {
      entries = [h('li', h('time', clock(new Date())), title, ' ', badge(text, tone)), ...entries].slice(0, entriesMax);
    }
    last.set(title, text);
  }
}

export const journal = () => entries.length > 0 && card('Changes', null, h('ol.journal', entries));
