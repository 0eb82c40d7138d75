// Small parts that several views use.

import { h } from './dom.js';
import { byText, count, plural, settingValue } from './format.js';
import { isOutdated } from './store.js';

export const href = (view, query) => `#${view}${query ? `?${new URLSearchParams(query)}` : ''}`;
export const link = (view, name, text = name) => h('a.name', { href: href(view, { name }) }, text || '(no name)');

/** tone is 'good', 'warn', 'bad' or nothing. */
export const badge = (text, tone) => h('span.badge', { class: tone }, text);
export const notice = (text, tone = 'warn') => text && h('p.notice', { class: tone }, text);
export const empty = text => h('p.empty', text);
export const loading = () => empty('Asking the cluster…');
export const verbatim = { autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' };
export const field = (label, control) => h('label.field', h('span', label), control);
export const encodings = (name, label, ...options) => h('select', { name, 'aria-label': label }, options.map(option => h('option', option)));
export const heading = (title, ...rest) => h('div.heading', h('h1.name', title), rest);
export const card = (title, tools, ...body) => h('section.card', { 'aria-label': title }, h('header', h('h2', title), tools), body);
export const facts = pairs => h('dl.facts', pairs.map(([name, value]) => [h('dt', name), h('dd', value)]));

const typingPause = 200;

/** A filter that the server applies. apply gets its text after a pause in the typing, unless signal has aborted. */
export function serverFilter(label, signal, apply) {
  let typing;
  const oninput = event => {
    filter.text = event.target.value.trim();
    clearTimeout(typing);
    typing = setTimeout(() => signal.aborted || apply(filter.text), typingPause);
  };
  const filter = { text: '', box: () => h('input.filter', { type: 'search', placeholder: label, 'aria-label': label, value: filter.text, oninput }) };
  return filter;
}

export function tile(label, value, extra, tone) {
  return h('div.tile', { class: tone }, h('span.label', label), h('strong', value), h('span.extra', extra));
}

/** A chart of the last values, from zero up. */
export function sparkline(values = [0]) {
  const all = values.length > 1 ? values : [values[0], values[0]];
  const top = Math.max(...all, 1);
  const points = all.map((value, i) => `${(100 * i / (all.length - 1)).toFixed(1)},${(19 - 17 * value / top).toFixed(1)}`).join(' ');
  return h('svg.sparkline', { viewBox: '0 0 100 20', preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    h('polygon', { points: `0,20 ${points} 100,20` }), h('polyline', { points }));
}

export const lag = reader => h('span.lag', { class: reader.stall && 'warn' }, sparkline(reader.lags), h('b', count(reader.lag)));
export const stall = why => why && h('div.state', badge(why.cause, 'warn'), h('span.why', why.detail));
export const groupLink = reader => [link('group', reader.name), reader.type === 'share' && [' ', badge('queue')]];

/** How a group does, or why it stands still. */
export function progress(reader) {
  if (isOutdated()) return badge('not known');
  if (reader.stall) return stall(reader.stall);
  if (reader.members === 0) return badge(reader.lag > 0 ? 'no member' : 'idle');
  if (reader.lag < 0) return h('div.state', badge('no commits'), h('span.why', plural(reader.members, 'member')));
  return h('div.state', reader.checking ? badge('checking') : badge('active', 'good'), h('span.why', plural(reader.members, 'member')));
}

export function topicHealth(topic) {
  if (topic.offline) return badge(`${topic.offline} offline`, 'bad');
  return topic.underReplicated && badge(`${topic.underReplicated} under-replicated`, 'warn');
}

export const partitionColumn = {
  title: 'Partition',
  cell: p => [link('topic', p.topic), ` / ${p.partition}`],
  order: (a, b) => byText(a.topic, b.topic) || a.partition - b.partition,
};

export const leader = partition => (partition.leader < 0 ? badge('none', 'bad') : partition.leader);

export function replicas({ replicas: ids = [], isr = [] }) {
  return ids.map(id => [isr.includes(id) ? badge(id, 'good') : badge(`${id}: out of sync`, 'warn'), ' ']);
}

export function settings(list) {
  return facts(list.map(s => {
    const value = s.value ? settingValue(s.name, s.value) : '–';
    if (s.default) return [s.name, value];
    return [s.name, s.inherited ? [value, ' ', badge('inherited')] : [h('b', value), ' ', badge('set')]];
  }));
}
