// The ZooKeeper servers, and the sessions that are connected to them.

import { h } from './dom.js';
import { count } from './format.js';
import { journal } from './journal.js';
import { machineCards, serverList } from './machines.js';
import { row, watch } from './store.js';
import { most, Table } from './table.js';
import { card, heading, link, loading, notice } from './widgets.js';

// Servers tell whole paths, and the tree begins at the console's chroot.
function pathLink(path) {
  const { chroot } = row('detail');
  return `${path}/`.startsWith(`${chroot}/`) ? link('znode', path.slice(chroot.length) || '/', path) : path;
}

function paths({ count: total, first = [] }) {
  if (total === 0) return '–';
  return [first.map(path => h('div', pathLink(path))), total > first.length && h('span.muted', `and ${count(total - first.length)} more`)];
}

const sessions = new Table({
  key: s => `${s.id}/${s.server}`,
  text: s => [s.id, s.client, ...s.watches.first ?? [], ...s.ephemerals.first ?? []].join('\n'),
  none: 'No sessions to show.',
  columns: [
    { title: 'Session', cell: s => [h('code', s.id), h('div.muted', s.client)], order: (a, b) => a.id.localeCompare(b.id) },
    { title: 'Server', classes: 'wide', cell: s => s.server },
    { title: 'Timeout', classes: 'wide', cell: s => `${s.timeout / 1000} s` },
    { title: 'Watches', cell: s => paths(s.watches), order: most(s => s.watches.count) },
    { title: 'Ephemerals', cell: s => paths(s.ephemerals), order: most(s => s.ephemerals.count) },
  ],
});

export function ensemble() {
  watch({ view: 'ensemble' });
  return () => {
    const detail = row('detail');
    return [
      heading('Ensemble'),
      machineCards(serverList(), { detailed: true }),
      card('Sessions and watches',
        [detail?.count > detail?.sessions.length && `The first ${detail.sessions.length} of ${count(detail.count)}`, sessions.filterBox('Filter sessions')],
        detail ? [detail.problems.map(problem => notice(problem)), sessions.draw(detail.sessions)] : loading()),
      journal(),
    ];
  };
}
