// All queues with their counts, one row for all priorities.

import { h } from './dom.js';
import { age, byText, count } from './format.js';
import { declareForm } from './forms.js';
import { offers, row, watch } from './store.js';
import { most, Table } from './table.js';
import { badge, card, heading, link, loading, notice } from './widgets.js';

export function queueState(queue) {
  return [
    queue.paused && badge('paused', 'warn'),
    ...(queue.alerts ?? []).map(text => badge(text, 'bad')),
    queue.dying > 0 && badge(`${count(queue.dying)} to become dead letters`, 'warn'),
    queue.estimated && badge('estimated'),
    queue.problem && badge('incomplete', 'bad'),
  ].filter(Boolean).map(item => [item, ' ']);
}

/** One of a queue's counts. An incomplete count of 0 proves nothing. */
export const figure = (queue, name) => (queue.problem && !queue[name] ? '–' : count(queue[name] ?? 0));

const column = (title, name, classes = 'number wide') => ({ title, classes, cell: q => figure(q, name), order: most(q => q[name]) });

const table = new Table({
  key: queue => queue.name,
  text: queue => [queue.name, ...queue.topics ?? []].join('\n'),
  none: 'No queue has been declared or used yet.',
  columns: [
    { title: 'Queue', cell: q => [h('b', link('queue', q.name)), ' ', queueState(q)], order: (a, b) => byText(a.name, b.name) },
    column('Ready', 'ready', 'number'), column('Running', 'locked'), column('Retrying', 'retrying'), column('Blocked', 'blocked'),
    column('Delayed', 'delayed'), column('Dead', 'dead', 'number'), column('Schedules', 'schedules'),
    { title: 'Oldest', classes: 'number wide', cell: q => age(q.oldestMs), order: most(q => q.oldestMs) },
    column('Receivers', 'receivers'),
  ],
});

export function queues() {
  const declare = declareForm();
  watch({ view: 'queues' });
  return () => {
    const list = row('detail');
    return [
      heading('Queues'),
      notice(row('problem') || list?.problem),
      offers('writes') && declare(),
      list ? (list.queues || !list.problem) && card('Messages by queue', table.filterBox('Filter queues'), h('div.counts', table.draw(list.queues ?? []))) : !row('problem') && loading(),
    ];
  };
}
