// One group: where it is in each partition, and its members. For a queue also the states of its messages, and its dead letters.

import { Action } from './action.js';
import { h } from './dom.js';
import { byText, count, offset, plural } from './format.js';
import { resetForm, settingForm } from './forms.js';
import { all, offers, row, unlessUnread, watch } from './store.js';
import { most, Table } from './table.js';
import { badge, card, empty, heading, href, link, notice, partitionColumn, settings, sparkline, stall, tile } from './widgets.js';

function nextRecord({ topic, partition, offset: at }) {
  return at < 0 ? '–' : h('a', { href: href('topic', { name: topic, partition, offset: at }), title: 'Show the records from here' }, at);
}

function positionTable(offsetTitle, ...columns) {
  return new Table({
    key: p => `${p.topic}/${p.partition}`,
    none: () => unlessUnread('The group has no partitions and no offsets.', 'groupsProblem'),
    columns: [
      partitionColumn,
      { title: offsetTitle, classes: 'number', cell: nextRecord },
      { title: 'End', classes: 'number wide', cell: p => offset(p.end) },
      { title: 'Lag', classes: 'number', cell: p => h('b', count(p.lag)), order: most(p => p.lag) },
      ...columns,
      { title: 'State', classes: 'explains wide', cell: p => stall(p.stall) },
    ],
  });
}

const memberTable = () => new Table({
  key: member => member.id,
  none: () => unlessUnread('The group has no member.', 'groupsProblem'),
  columns: [
    { title: 'Client', cell: m => m.client, order: (a, b) => byText(a.client + a.id, b.client + b.id) },
    { title: 'Host', cell: m => m.host },
    { title: 'Member id', classes: 'wide', cell: m => h('code', m.id) },
    { title: 'Partitions', classes: 'number', cell: m => count(m.partitions) },
  ],
});

function queueTiles(positions) {
  const counted = positions.filter(p => p.census);
  const sum = state => count(counted.length ? counted.reduce((n, p) => n + p.census[state], 0) : -1);
  return [tile('Running', sum('locked')), tile('Retrying', sum('retrying')), tile('Blocked', sum('blocked'))];
}

function deadLetters({ name, queue }, redrive) {
  if (!queue.deadLetters) return card('Dead letters', null, empty('The queue has no topic for dead letters: it drops messages that fail permanently.'));
  const onclick = () => {
    if (redrive.busy || !confirm(`Send the dead letters of ${name} back to the queue?`)) return;
    redrive.run('redrive', () => ({ queue: name }), answer => `Sent ${plural(answer.sent, 'message')} back.`);
  };
  return card('Dead letters', offers('writes') && redrive.button('Redrive', { class: 'primary', onclick }),
    h('div.body', h('p', h('b', plural(queue.dead, 'dead letter')), ' in ', link('topic', queue.deadLetters), ' not redriven yet.'), redrive.draw()));
}

export function group(query) {
  const name = query.get('name') ?? '';
  const members = memberTable();
  const redrive = new Action();
  const commits = positionTable('Committed', { title: 'Client', classes: 'wide', cell: p => p.owner && h('span', { title: p.owner.id }, p.owner.client) });
  const shares = positionTable('First unfinished',
    { title: 'Running', classes: 'number wide', cell: p => count(p.census?.locked) },
    { title: 'Retrying', classes: 'number wide', cell: p => count(p.census?.retrying) });
  const reset = resetForm(name);
  const change = settingForm({ group: name });
  watch({ view: 'group', name });
  return () => {
    const shown = row('group');
    if (!shown) return [heading(name), empty(unlessUnread('There is no such group.', 'groupsProblem'))];
    const { queue } = shown;
    const positions = all('position');
    return [
      heading(name, badge(queue ? 'queue' : `${shown.type} protocol`), shown.state && badge(shown.state), badge(`coordinator: broker ${shown.coordinator}`)),
      queue && h('p', link('queue', name, 'The queue’s page'), ' counts its messages, and lists the delayed and the dead ones.'),
      shown.stall && notice([h('b', `Stands still: ${shown.stall.cause}. `), shown.stall.detail]),
      h('div.tiles',
        tile(queue ? 'Unfinished' : 'Lag', count(shown.lag), sparkline(shown.lags), shown.stall && 'warn'),
        queue ? queueTiles(positions) : tile('Members', count(shown.members))),
      queue && deadLetters(shown, redrive),
      card('Partitions', null, (queue ? shares : commits).draw(positions)),
      offers('writes') && shown.topics && reset(shown.topics),
      card('Members', null, members.draw(all('member'))),
      queue?.settings && card('Settings', null, offers('writes') && change(queue.settings), h('div.body', settings(queue.settings))),
    ];
  };
}
