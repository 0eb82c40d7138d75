// The clients that are connected to the cluster's MQTT gateways, in whichever process, and the stored sessions.

import { Action } from './action.js';
import { h } from './dom.js';
import { byText, count, plural, time } from './format.js';
import { offers, row, watch } from './store.js';
import { most, Table, textColumn } from './table.js';
import { badge, card, empty, heading, href, loading, notice, serverFilter } from './widgets.js';

const versions = { 3: '3.1', 4: '3.1.1' };
const since = client => Date.parse(client.since);
const clientColumn = { title: 'Client', cell: c => [h('b.name', c.id), c.name !== 'mqtt' && [' ', badge(c.name)]], order: (a, b) => byText(a.id, b.id) };

const table = new Table({
  key: c => [c.name, c.id, c.address].join('\n'),
  none: 'No client to show.',
  columns: [
    clientColumn,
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
      names && h('p', h('a', { href: href('stored') }, 'Stored sessions')),
      names && card('Connected clients',
        [total > clients.length ? `The first ${clients.length} of ${count(total)}` : plural(total, 'client'), search.box()], table.draw(clients)),
    ];
  };
}

export function stored(_, signal) {
  const search = serverFilter('Client id begins with', signal, filter => watch({ view: 'stored', filter }, { refine: true }));
  const deletion = new Action();
  const outcome = ({ deleted, kept }) => `Deleted ${plural(deleted, 'session')}.${kept ? ` Kept ${count(kept)} of connected clients.` : ''}`;
  const button = (text, what, selection) => offers('writes') && deletion.button(text, {
    onclick: () => {
      if (deletion.busy || !confirm(`Delete ${what}? Subscriptions and waiting messages are lost.`)) return;
      deletion.run('mqtt', () => selection, outcome);
    },
  });
  const left = session => (session.left ? Date.parse(session.left) : Number.MAX_SAFE_INTEGER);
  const sessionTable = new Table({
    key: s => [s.name, s.id].join('\n'),
    none: 'No session to show.',
    columns: [
      clientColumn, textColumn('User', 'user'),
      { title: 'Subscriptions', classes: 'wide', cell: s => count(s.subscriptions), order: most(s => s.subscriptions) },
      {
        title: 'Left', order: most(left),
        cell: s => (s.left ? [time(left(s), true), ' ', button('Delete', `the session of ${s.id}`, { name: s.name, id: s.id })] : 'connected'),
      },
    ],
  });

  watch({ view: 'stored' });
  return () => {
    const shown = row('detail');
    if (!shown) return [heading('MQTT'), notice(row('problem')) || loading()];
    const { sessions = [], more } = shown;
    const total = more ? `The first ${sessions.length} of ${count(sessions.length + more)}` : plural(sessions.length, 'session');
    const deleteAll = search.text !== '' && button('Delete all', `all sessions whose client id begins with “${search.text}”`, { prefix: search.text });
    return [heading('MQTT'), card('Stored sessions', [total, search.box(), deleteAll], deletion.draw(), sessionTable.draw(sessions))];
  };
}
