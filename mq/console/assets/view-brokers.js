// Brokers, the replicas that they lack or copy, and their disks.

import { h } from './dom.js';
import { byText, count, size } from './format.js';
import { journal, replication } from './journal.js';
import { brokerList, machineCards } from './machines.js';
import { all, row, watch } from './store.js';
import { Table } from './table.js';
import { badge, card, heading, leader, loading, notice, partitionColumn, replicas } from './widgets.js';

const ailing = new Table({
  key: p => `${p.topic}/${p.partition}`,
  none: 'Every partition has a leader, and every replica is in sync.',
  columns: [partitionColumn, { title: 'Leader', cell: leader }, { title: 'Replicas', cell: replicas }],
});

const copies = new Table({
  key: c => `${c.topic}/${c.partition}/${c.to}`,
  none: 'No replica is catching up or being moved.',
  columns: [
    partitionColumn,
    { title: 'Brokers', cell: c => `${c.from} → ${c.to}` },
    { title: 'Why', classes: 'wide', cell: c => (c.reassigned ? 'reassigned' : 'catching up') },
    { title: 'Copied', cell: c => [h('progress', { value: c.bytes, max: c.total, 'aria-hidden': 'true' }), `${size(c.bytes)} of ${size(c.total)}`] },
  ],
});

const dirs = new Table({
  key: d => `${d.broker}/${d.path}`,
  none: 'No broker responds.',
  columns: [
    { title: 'Broker', cell: d => d.broker, order: (a, b) => a.broker - b.broker || byText(a.path, b.path) },
    { title: 'Directory', cell: d => [h('code', d.path), notice(d.problem)] },
    { title: 'Used', classes: 'number', cell: d => size(d.bytes) },
    { title: 'Free', classes: 'number', cell: d => size(d.free) },
  ],
});

export function brokers() {
  watch({ view: 'brokers' });
  return () => {
    const status = row('status');
    const detail = row('detail');
    const missing = notice(row('problem')) || loading();
    return [
      heading('Brokers', badge(...replication(status)), status.id && badge(`cluster ${status.id}`)),
      machineCards(brokerList(), { detailed: true }),
      card('Being copied', detail?.count > detail?.copies.length && `The first ${detail.copies.length} of ${count(detail.count)}`,
        detail ? copies.draw(detail.copies) : missing),
      !status.problem && card('Partitions in trouble', null, ailing.draw(all('partition'))),
      card('Storage', null, detail ? dirs.draw(detail.dirs) : missing),
      journal(),
    ];
  };
}
