// The connections, queues, exchanges and bindings of the cluster's gateways for AMQP and STOMP, in whichever process.

import { h } from './dom.js';
import { byText, count, plural, time } from './format.js';
import { row, watch } from './store.js';
import { most, Table, textColumn } from './table.js';
import { badge, card, empty, heading, link, loading, notice, serverFilter } from './widgets.js';

const keyOf = (...names) => item => JSON.stringify(['root', 'vhost', ...names].map(name => item[name]));
const place = item => [item.root !== 'amqp' && [' ', badge(item.root)], item.vhost !== '/' && [' ', badge(item.vhost)]];
const first = (title, name, cell) => ({
  title,
  cell: item => [cell(item), place(item)],
  order: (a, b) => byText(a[name], b[name]) || byText(a.vhost, b.vhost),
});
const number = (title, name, classes = 'number wide') => ({ title, classes, cell: item => count(item[name]), order: most(item => item[name]) });
const features = { title: 'Features', classes: 'wide', cell: item => (item.features ?? []).map(name => [badge(name), ' ']) };
const since = connection => Date.parse(connection.since);

const lists = [
  ['Connections', 'connection', new Table({
    key: keyOf('id'),
    none: 'No connection to show.',
    columns: [
      first('From', 'address', c => h('b.name', c.address)), textColumn('Protocol', 'protocol'), textColumn('User', 'user'),
      textColumn('Name', 'name', 'wide'), textColumn('Gateway', 'gateway', 'wide'),
      { title: 'Since', classes: 'wide', cell: c => time(since(c), true), order: most(since) },
    ],
  })],
  ['Queues', 'queue', new Table({
    key: keyOf('name'),
    none: 'No queue to show.',
    columns: [
      first('Queue', 'name', q => h('b.name', q.ready >= 0 ? link('queue', q.topic, q.name) : q.name)),
      number('Ready', 'ready', 'number'), number('Unacknowledged', 'unacknowledged'), number('Consumers', 'consumers'),
      features, textColumn('Arguments', 'arguments', 'wide'), textColumn('Topic', 'topic', 'wide'),
    ],
  })],
  ['Exchanges', 'exchange', new Table({
    key: keyOf('name'),
    none: 'No exchange to show.',
    columns: [first('Exchange', 'name', e => h('b.name', e.name || '(default)')), textColumn('Type', 'type'), features, textColumn('Arguments', 'arguments', 'wide')],
  })],
  ['Bindings', 'binding', new Table({
    key: keyOf('source', 'destination', 'toExchange', 'key', 'arguments'),
    none: 'No binding to show.',
    columns: [
      first('From', 'source', b => h('b.name', b.source)), textColumn('Key', 'key'),
      { ...textColumn('To', 'destination'), cell: b => [h('span.name', b.destination), b.toExchange && [' ', badge('exchange')]] },
      textColumn('Arguments', 'arguments', 'wide'),
    ],
  })],
];

export function amqp(_, signal) {
  const search = serverFilter('Filter by name, key or user', signal, filter => watch({ view: 'amqp', filter }, { refine: true }));
  watch({ view: 'amqp' });
  return () => {
    const shown = row('detail');
    if (!shown) return [heading('AMQP and STOMP'), notice(row('problem')) || loading()];
    const { roots, problems } = shown;
    return [
      heading('AMQP and STOMP', roots && search.box()),
      problems?.map(problem => notice(problem)),
      !roots && !problems && empty('No gateway for AMQP or STOMP has run on this cluster. The flags -amqp 5672 and -stomp 61613 start them.'),
      roots && lists.map(([title, noun, table]) => {
        const { items = [], count: total } = shown[title.toLowerCase()];
        return card(title, total > items.length ? `The first ${items.length} of ${count(total)}` : plural(total, noun), table.draw(items));
      }),
    ];
  };
}
