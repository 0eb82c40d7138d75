// One znode of the tree: the way to it, its children, data, ACL and Stat.

import { block } from './bytes.js';
import { h } from './dom.js';
import { count, time } from './format.js';
import { row, watch } from './store.js';
import { badge, card, empty, facts, heading, link, loading, notice, serverFilter } from './widgets.js';

const pathOf = names => `/${names.join('/')}`;

function children(names, { children: list = [], count: total }, filtered) {
  return [
    h('ul.children',
      names.length > 0 && h('li', link('znode', pathOf(names.slice(0, -1)), '↑ parent')),
      list.map(name => h('li', { key: name }, link('znode', pathOf([...names, name]), name)))),
    total === 0 && empty(filtered ? 'Nothing matches the filter.' : 'No children to show.'),
    total > list.length && h('footer', `The first ${list.length} of ${count(total)}. The filter searches all.`),
  ];
}

function contents({ data, withheld, acl, stat }) {
  const entries = acl?.map(([scheme, id, permissions]) => [`${scheme}:${id}`, h('code', permissions)]);
  return h('div.view',
    card('Data', null, h('div.body', notice(withheld) || block(data))),
    card('ACL', null, h('div.body', entries ? facts(entries) : 'The console may not read it.')),
    stat && card('Stat', null, h('div.body', facts(stat.map(([name, value]) => [name, h('code', name.endsWith('time') ? time(value) : value)])))));
}

export function znode(query, signal) {
  const names = (query.get('name') ?? '').split('/').filter(Boolean);
  const asked = { view: 'znode', name: pathOf(names) };
  const trail = [link('znode', '/', 'root'), names.map((name, i) => [h('span.muted', ' / '), link('znode', pathOf(names.slice(0, i + 1)), name)])];
  const search = serverFilter('Filter children', signal, filter => watch({ ...asked, filter }, { refine: true }));
  watch(asked);
  return () => {
    const shown = row('detail');
    if (!shown) return [heading(trail), notice(row('problem')) || loading()];
    return [
      heading(trail, shown.stat && new Map(shown.stat).get('ephemeralOwner') !== '0x0' && badge('ephemeral')),
      h('div.split', card('Children', search.box(), children(names, shown, search.text)), contents(shown)),
    ];
  };
}
