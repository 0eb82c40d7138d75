// All consumer groups and queues.

import { byText, count } from './format.js';
import { all, unlessUnread, watch } from './store.js';
import { most, Table } from './table.js';
import { card, groupLink, heading, lag, link, progress } from './widgets.js';

/** A table of groups, with further columns behind their names. */
export function groupTable(none, ...columns) {
  return new Table({
    key: group => group.name,
    text: group => [group.name, ...group.topics ?? []].join('\n'),
    none: () => unlessUnread(none, 'groupsProblem'),
    columns: [
      { title: 'Group', cell: groupLink, order: (a, b) => byText(a.name, b.name) },
      ...columns,
      { title: 'Lag', classes: 'number trend', cell: lag, order: most(g => g.lag) },
      { title: 'State', classes: 'explains', cell: progress, order: most(g => Boolean(g.stall)) },
    ],
  });
}

function topicLinks({ topics = [] }) {
  return [topics.slice(0, 3).map((name, i) => [i > 0 && ', ', link('topic', name)]), topics.length > 3 && ` and ${count(topics.length - 3)} more`];
}

const table = groupTable('No consumer has joined a group yet.',
  { title: 'Topics', classes: 'wide', cell: topicLinks },
  { title: 'Dead letters', classes: 'number wide', cell: g => g.queue && count(g.queue.dead), order: most(g => g.queue?.dead) });

export function groups() {
  watch({ view: 'groups' });
  return () => [heading('Groups'), card('Consumer groups and queues', table.filterBox('Filter groups'), table.draw(all('group')))];
}
