// A topic's records: the live tail, or the pages of a search.

import { post, repeat, silenceMax } from './api.js';
import { h, redraw } from './dom.js';
import { count, plural } from './format.js';
import { recordHead, RecordRow } from './record.js';
import { card, empty, field, href, notice } from './widgets.js';

const tailMax = 100;
const tailPause = 300;
const criteria = ['key', 'keyAs', 'text', 'partition', 'offset', 'time'];

// Tail and Search both have rows (null until the first answer), problem, none, and tools().
class Tail {
  rows = null;
  none = 'No records yet. New ones appear here.';
  #newest = [];
  #paused = false;
  #skipped = 0;
  #position; // from the last poll

  constructor(topic, signal) {
    repeat(tailPause, signal, async () => {
      try {
        this.#add(topic, await post('tail', this.#position ?? {}, { query: { topic }, signal: AbortSignal.any([signal, AbortSignal.timeout(silenceMax)]) }));
      } catch (error) {
        this.problem = error.message;
        redraw();
      }
    });
  }

  #add(topic, { records = [], skipped = 0, problem, position }) {
    const isNewTopic = position.topicID !== this.#position?.topicID;
    this.#position = position;
    if (isNewTopic) {
      this.#newest = [];
      this.#skipped = 0;
      this.#paused = false;
    } else if (records.length === 0 && problem === this.problem) {
      return;
    }
    // A record that the viewer reaches for must not scroll away.
    const fresh = records.reverse().map(record => new RecordRow(topic, record, () => this.#pause(true)));
    this.#newest = [...fresh, ...this.#newest].slice(0, tailMax);
    this.#skipped += Number(skipped);
    this.problem = problem;
    this.#pause(this.#paused);
  }

  #pause(paused) {
    this.#paused = paused;
    if (!paused) this.rows = this.#newest;
    redraw();
  }

  tools() {
    return [
      h('span.muted', this.#paused ? 'Paused' : 'Live, newest first', this.#skipped > 0 && ` · ${plural(this.#skipped, 'record')} skipped`),
      h('button', { onclick: () => this.#pause(!this.#paused) }, this.#paused ? 'Resume' : 'Pause'),
    ];
  }
}

class Search {
  rows = null;
  #cursor = '';
  #page = 0;
  #busy = false;

  constructor(topic, { key, keyAs, time, ...rest }, signal) {
    this.query = { topic, ...rest };
    if (key) this.query[keyAs === 'hex' ? 'keyHex' : 'key'] = key;
    if (time) this.query.time = Math.max(new Date(time).getTime(), 0);
    this.signal = signal;
    this.#next();
  }

  get none() {
    if (this.#cursor) return 'No match so far. There is more to search.';
    return this.#page > 1 ? 'No further record matches.' : 'No record matches.';
  }

  async #next() {
    if (this.#busy || (this.rows && !this.#cursor)) return;
    this.#busy = true;
    redraw();
    try {
      const { records = [], cursor = '', scanned, problem } = await post('search', { cursor: this.#cursor }, { query: this.query, signal: this.signal });
      this.rows = records.map(record => new RecordRow(this.query.topic, record));
      this.summary = `Page ${++this.#page}, oldest first: ${count(records.length)} of ${plural(scanned, 'record')} read`;
      this.#cursor = cursor;
      this.problem = problem;
    } catch (error) {
      this.problem = error.message;
    }
    this.#busy = false;
    redraw();
  }

  tools() {
    return [
      h('span.muted', { role: 'status' }, this.#busy ? 'Searching…' : this.summary),
      h('button', { 'aria-disabled': String(this.#busy || !this.#cursor), onclick: () => this.#next() }, 'Search further'),
    ];
  }
}

function searchForm(initial, start, searching) {
  const input = (name, attributes) => h('input', { name, value: initial[name], autocomplete: 'off', autocapitalize: 'off', ...attributes });
  const onsubmit = event => {
    event.preventDefault();
    const asked = filledIn(new FormData(event.target));
    start(Object.keys(asked).length ? asked : { offset: 0 });
  };
  return h('form.fields.body', { keep: initial, role: 'search', onsubmit },
    field('Contains', input('text', { type: 'search' })),
    field('Key is', h('span.joined', input('key'), h('select', { name: 'keyAs', 'aria-label': 'Key as' },
      h('option', { value: '' }, 'text'), h('option', { selected: initial.keyAs === 'hex' }, 'hex')))),
    field('Partition', input('partition', { inputmode: 'numeric', placeholder: 'all' })),
    field('From offset', input('offset', { inputmode: 'numeric' })),
    field('From local time', input('time', { type: 'datetime-local', step: 1 })),
    h('div.buttons', h('button.primary', 'Search'), searching && h('button', { type: 'button', onclick: () => start({}) }, 'Live tail')));
}

const filledIn = values => Object.fromEntries(criteria.map(name => [name, values.get(name)]).filter(([, value]) => value));

/** The address holds the criteria, so a search can be bookmarked. The result takes the topic's id. */
export function recordsCard(topic, query, signal) {
  const initial = filledIn(query);
  let source;
  let reading;
  let current; // the criteria of source
  let topicID;
  function start(asked) {
    current = asked;
    reading?.abort();
    reading = new AbortController();
    source = Object.keys(asked).length ? new Search(topic, asked, reading.signal) : new Tail(topic, reading.signal);
    history.replaceState(null, '', href('topic', { name: topic, ...asked }));
    redraw();
  }
  function list() {
    if (!source.rows) return !source.problem && empty('Reading…');
    return source.rows.length ? h('div.records', { key: source.summary }, recordHead, source.rows.map(row => row.draw())) : empty(source.none);
  }
  signal.addEventListener('abort', () => reading.abort());
  start(initial);
  return id => {
    if (topicID && id !== topicID) start(current); // the rows are of a deleted topic
    topicID = id;
    return card('Records', source.tools(), searchForm(initial, start, source instanceof Search), notice(source.problem), list());
  };
}
