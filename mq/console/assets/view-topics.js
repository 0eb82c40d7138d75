// The first screen: topics, the groups that read them, and their lag.

import { h, redraw } from './dom.js';
import { byText, count, plural, rate } from './format.js';
import { createForm } from './forms.js';
import { journal, replication } from './journal.js';
import { brokerList, machineCards, serverList } from './machines.js';
import { all, offers, row, unlessUnread, watch } from './store.js';
import { most, Table } from './table.js';
import { badge, card, groupLink, lag, link, progress, sparkline, tile, topicHealth } from './widgets.js';

const readersMax = 8;
const readers = topic => topic.readers ?? [];
const troubled = topic => topic.offline || topic.underReplicated || readers(topic).some(reader => reader.stall);
const show = { internal: false, troubleOnly: false };

// It outlasts the view, so a viewer who comes back finds the same page.
const table = new Table({
  key: topic => topic.name,
  text: topic => [topic, ...readers(topic)].map(item => item.name).join('\n'),
  none: () => unlessUnread('No topics to show.'),
  below: readerRows,
  columns: [
    { title: 'Topic', cell: t => [h('b', link('topic', t.name)), t.internal && [' ', badge('internal')]], order: (a, b) => byText(a.name, b.name) },
    { title: 'Partitions', classes: 'number wide', cell: t => count(t.partitions), order: most(t => t.partitions) },
    { title: 'Records', classes: 'number wide', cell: t => count(t.records), order: most(t => t.records) },
    { title: 'In/s', classes: 'number wide', cell: t => rate(t.rate), order: most(t => t.rate) },
    { title: 'Lag', classes: 'number trend', cell: () => '', order: most(t => Math.max(-1, ...readers(t).map(reader => reader.lag))) },
    { title: 'State', classes: 'explains', cell: topicHealth },
  ],
});

function readerRows(topic) {
  const list = readers(topic);
  const hidden = list.length - readersMax;
  const shown = hidden > 0 ? list.toSorted(most(reader => Boolean(reader.stall))).slice(0, readersMax) : list;
  return [
    shown.map(reader => table.row([groupLink(reader), '', '', '', lag(reader), progress(reader)], { key: reader.name, class: 'reader' })),
    hidden > 0 && table.row([link('topic', topic.name, plural(hidden, 'more group'))], { class: 'reader' }),
  ];
}

function checkbox(label, name) {
  const onchange = event => {
    show[name] = event.target.checked;
    redraw();
  };
  return h('label.check', h('input', { type: 'checkbox', checked: show[name], onchange }), label);
}

function totals(status) {
  return h('div.tiles',
    tile('Topics', count(status.topics), badge(...replication(status))),
    tile('Groups', count(status.groups), status.stalled > 0 && badge(`${count(status.stalled)} standing still`, 'warn')),
    tile('Records a second', rate(status.rate), sparkline(status.rates)),
    tile('Total lag', count(status.lag), sparkline(status.lags)));
}

/** What a cluster without topics shows: where to connect, and what to try. */
function firstSteps({ brokers = [] }) {
  const addresses = brokers.map(broker => broker.address).filter(Boolean);
  if (addresses.length === 0) return null;
  const server = /^[\w.:-]+$/.test(addresses[0]) ? addresses[0] : `'${addresses[0].replaceAll("'", '')}'`;
  return card('No topics yet', null, h('div.body',
    h('p', 'Kafka clients connect to ', h('code.name', addresses.join(',')), '. To see something here, try:'),
    h('pre', [
      `vivarium topics -server ${server} --create --topic orders`,
      `echo hello | vivarium console-producer -server ${server} --topic orders`,
      `vivarium console-consumer -server ${server} --topic orders --group billing --from-beginning`,
    ].join('\n'))));
}

export function topics() {
  const create = createForm();
  watch({ view: 'topics' });
  return () => [
    h('h1.unseen', 'Topics'),
    totals(row('status')),
    h('div.last-on-phone', machineCards([...brokerList(), ...serverList()])),
    row('status').topics === 0 && firstSteps(row('status')),
    offers('writes') && create(),
    card('Topics and their groups',
      [checkbox('Trouble only', 'troubleOnly'), checkbox('Internal', 'internal'), table.filterBox('Filter topics and groups')],
      table.draw(all('topic').filter(topic => (show.internal || !topic.internal) && (!show.troubleOnly || troubled(topic))))),
    journal(),
  ];
}
