// The clients that are connected to the cluster's MQTT gateways, in whichever process.

import { h } from './dom.js';
import { byText, count, plural, time } from './format.js';
import { row, watch } from './store.js';
import { most, Table } from './table.js';
import { badge, card, empty, heading, loading, notice } from './widgets.js';

const typingPause = 200;
const versions = { 3: '3.1', 4: '3.1.1' };
const text = (title, name, classes) => ({ title, classes, cell: c => h('span.name', c[name] || '–'), order: (a, b) => byText(a[name], b[name]) });
const since = client => Date.parse(client.since);

const table = new Table({
  key: c => [c.name, c.id, c.address].join('\n'),
  none: 'No client to show.',
  columns: [
    { title: 'Client', cell: c => [h('b.name', c.id), c.name !== 'mqtt' && [' ', badge(c.name)]], order: (a, b) => byText(a.id, b.id) },
    text('User', 'user'), text('From', 'address', 'wide'), text('Gateway', 'gateway', 'wide'),
    { title: 'Version', classes: 'wide', cell: c => versions[c.version] ?? c.version, order: most(c => c.version) },
    { title: 'Since', classes: 'wide', cell: c => time(since(c), true), order: most(since) },
  ],
});

export function mqtt(_, signal) {
  let filter = '';
  let typing;
  const oninput = event => {
    filter = event.target.value.trim();
    clearTimeout(typing);
    typing = setTimeout(() => signal.aborted || watch({ view: 'mqtt', filter }, { refine: true }), typingPause);
  };
  watch({ view: 'mqtt' });
  return () => {
    const shown = row('detail');
    if (!shown) return [heading('MQTT'), notice(row('problem')) || loading()];
    const { names, problems, clients = [], count: total } = shown;
    const filterBox = h('input.filter', { type: 'search', placeholder: 'Filter by client id', 'aria-label': 'Filter by client id', value: filter, oninput });
    return [
      heading('MQTT'),
      problems?.map(problem => notice(problem)),
      !names && !problems && empty('No MQTT gateway has run on this cluster. The flag -mqtt 1883 starts one, and so does mqtt.Start.'),
      names && card('Connected clients',
        [total > clients.length ? `The first ${clients.length} of ${count(total)}` : plural(total, 'client'), filterBox], table.draw(clients)),
    ];
  };
}
