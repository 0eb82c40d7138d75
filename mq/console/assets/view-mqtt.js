// The clients that are connected to the cluster's MQTT gateways, in whichever process.

import { h } from './dom.js';
import { byText, count, plural, time } from './format.js';
import { row, watch } from './store.js';
import { most, Table, textColumn } from './table.js';
import { badge, card, empty, heading, loading, notice, serverFilter } from './widgets.js';

const versions = { 3: '3.1', 4: '3.1.1' };
const since = client => Date.parse(client.since);

const table = new Table({
  key: c => [c.name, c.id, c.address].join('\n'),
  none: 'No client to show.',
  columns: [
    { title: 'Client', cell: c => [h('b.name', c.id), c.name !== 'mqtt' && [' ', badge(c.name)]], order: (a, b) => byText(a.id, b.id) },
    textColumn('User', 'user'), textColumn('From', 'address', 'wide'), textColumn('Gateway', 'gateway', 'wide'),
    { title: 'Version', classes: 'wide', cell: c => versions[c.version] ?? c.version, order: most(c => c.version) },
    { title: 'Since', classes: 'wide', cell: c => time(since(c), true), order: most(since) },
  ],
});

export function mqtt(_, signal) {
  const search = serverFilter('Filter by client id', signal, filter => watch({ view: 'mqtt', filter }, { refine: true }));
  watch({ view: 'mqtt' });
  return () => {
    const shown = row('detail');
    if (!shown) return [heading('MQTT'), notice(row('problem')) || loading()];
    const { names, problems, clients = [], count: total } = shown;
    return [
      heading('MQTT'),
      problems?.map(problem => notice(problem)),
      !names && !problems && empty('No MQTT gateway has run on this cluster. The flag -mqtt 1883 starts one, and so does mqtt.Start.'),
      names && card('Connected clients',
        [total > clients.length ? `The first ${clients.length} of ${count(total)}` : plural(total, 'client'), search.box()], table.draw(clients)),
    ];
  };
}
