// One topic: its records, groups, partitions and settings.

import { h } from './dom.js';
import { count, offset, plural, rate } from './format.js';
import { settingForm } from './forms.js';
import { produceForm } from './produce.js';
import { recordsCard } from './records.js';
import { all, offers, row, unlessUnread, watch } from './store.js';
import { most, Table } from './table.js';
import { groupTable } from './view-groups.js';
import { badge, card, empty, heading, leader, notice, replicas, settings, topicHealth } from './widgets.js';

const partitionTable = () => new Table({
  key: p => p.partition,
  columns: [
    { title: 'Partition', cell: p => p.partition, order: (a, b) => a.partition - b.partition },
    { title: 'Leader', cell: leader },
    { title: 'Replicas', cell: replicas },
    { title: 'Start', classes: 'number wide', cell: p => offset(p.start) },
    { title: 'End', classes: 'number', cell: p => offset(p.end), order: most(p => p.end) },
  ],
});

export function topic(query, signal) {
  const name = query.get('name') ?? '';
  const partitions = partitionTable();
  const readers = groupTable('No group reads this topic.');
  const records = recordsCard(name, query, signal);
  const produce = produceForm(name);
  const change = settingForm({ topic: name });
  watch({ view: 'topic', name });
  return () => {
    const shown = row('topic');
    if (!shown) return [heading(name), empty(unlessUnread('There is no such topic.'))];
    return [
      heading(name, badge(plural(shown.partitions, 'partition')), badge(plural(shown.replicas, 'replica')),
        badge(plural(shown.records, 'record')), badge(`${rate(shown.rate)} a second`), topicHealth(shown)),
      offers('writes') && !shown.internal && produce(),
      records(row('topicID')),
      card('Groups', null, readers.draw(shown.readers ?? [])),
      card('Partitions', null, partitions.draw(all('partition'))),
      h('details.card', { keep: change }, h('summary', `Settings (${count(row('detail')?.length)})`),
        offers('writes') && !shown.internal && change(row('detail') ?? []),
        h('div.body', notice(row('problem')), settings(row('detail') ?? []))),
    ];
  };
}
