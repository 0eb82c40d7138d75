// Line charts of the last minutes.

import { h } from './dom.js';
import { clock, rate } from './format.js';
import { card } from './widgets.js';

const spanMin = 30_000;
/** Points that are further apart are not joined: the tab was hidden, or a broker did not respond. */
const gapMax = 10_000;

/** The least of 2, 4, 6, 10, 20, … that is not below a value, so that its half is a round number too. */
function ceiling(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [2, 4, 6, 10].map(factor => factor * power).find(top => top >= value);
}

/** Each point has its time in `at`, and ascends by it. A series has a label, a tone, and value(point). */
export function plot(title, points, series) {
  const last = points.at(-1);
  const end = last?.at ?? Date.now();
  const start = Math.min(points[0]?.at ?? end, end - spanMin);
  const top = ceiling(Math.max(0, ...series.flatMap(({ value }) => points.map(value))));

  const path = value => points.map((point, i) => {
    const joined = i > 0 && point.at - points[i - 1].at <= gapMax;
    const x = 100 * (point.at - start) / (end - start);
    const y = 100 - 100 * value(point) / top;
    return `${joined ? 'L' : 'M'}${x.toFixed(2)},${y.toFixed(2)}`;
  }).join('');
  const legend = series.map(({ label, tone, value }) => h('span.legend', { class: tone }, `${label} `, h('b', last ? rate(value(last)) : '–')));

  return card(title, legend, h('div.plot', { 'aria-hidden': 'true' },
    h('div.values', [top, top / 2, 0].map(value => h('span', rate(value)))),
    h('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none' },
      h('path.grid', { d: 'M0,0H100M0,50H100M0,100H100' }),
      series.map(({ tone, value }) => h('path', { class: tone, d: path(value) }))),
    h('div.times', [start, end].map(at => h('span', clock(new Date(at)))))));
}
