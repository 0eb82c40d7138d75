// One record in a list: a line that opens to its key, value and headers.

import { address, get } from './api.js';
import { block, inline } from './bytes.js';
import { h, redraw } from './dom.js';
import { size, time } from './format.js';
import { badge, facts, notice } from './widgets.js';

export const recordHead = h('div.line.head', { 'aria-hidden': 'true' }, ['Partition / offset', 'Time', 'Key', 'Value'].map(title => h('span', title)));

export class RecordRow {
  #open = false;
  #whole = false;
  #problem;
  #drawn;

  constructor(topic, record, onTouch) {
    this.record = record;
    this.onTouch = onTouch;
    this.place = { topic, partition: record.partition, offset: record.offset };
  }

  draw() {
    const { partition, offset, time: millis, key, value, transaction } = this.record;
    this.#drawn ??= h('details.record', { key: `${partition}/${offset}`, open: this.#open, ontoggle: event => this.#toggle(event.target.open) },
      h('summary.line', { onfocus: this.onTouch, onpointerdown: this.onTouch },
        h('span', `${partition} / ${offset}`), h('span.muted', time(millis, true)), h('span', inline(key)),
        h('span', transaction && [badge(transaction, 'warn'), ' '], inline(value))),
      this.#open && this.#body());
    return this.#drawn;
  }

  async #toggle(open) {
    this.#open = open;
    this.#changed();
    if (!open || this.#whole || !this.record.clipped) return;
    try {
      this.record = await get('record', this.place);
      this.#whole = true;
      this.#problem = this.record.clipped && 'The page shows up to 1 MiB each of key, value and headers. The download has the whole value.';
    } catch (error) {
      this.#problem = error.message;
    }
    this.#changed();
  }

  #changed() {
    this.#drawn = null;
    redraw();
  }

  #body() {
    const { offset, time: millis, key, value, headers } = this.record;
    const download = value && h('a', { href: address('record', { ...this.place, download: '' }), download: true }, `Download ${size(value.size)}`);
    return h('div.body', notice(this.#problem), facts([
      ['Offset', h('code', offset)],
      ['Time', h('code', `${time(millis)} (${millis})`)],
      ['Key', block(key)],
      ['Value', [block(value), download]],
      ['Headers', headers ? h('div.headers', facts(headers.map(header => header.map(inline)))) : h('i.muted', 'none')],
    ]));
  }
}
