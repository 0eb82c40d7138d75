// The card that finds a queue's messages by their ID or key, and cancels, redrives or drops them.

import { Action } from './action.js';
import { get, repeat } from './api.js';
import { inline } from './bytes.js';
import { h, redraw } from './dom.js';
import { clock, count, plural, time, zonedTime } from './format.js';
import { buttons, cancelled, dropButton, redriveButton } from './queue-buttons.js';
import { heldSince, offers } from './store.js';
import { pager, Table } from './table.js';
import { badge, card, encodings, field, loading, notice, verbatim } from './widgets.js';

const refreshPause = 2000;
const pageRows = 200; // listedMax in queue_lists.go
const labels = { id: 'ID', key: 'key' };
const timeLabels = { delayed: 'due', running: 'since', retrying: 'next attempt', dead: 'dead-lettered' };
const beyondCancelling = ['cancelled', 'dying', 'dead'];

function when(m) {
  if (m.repeat) return `${m.repeat}, next tick ${zonedTime(m.time)}`;
  return timeLabels[m.state] && m.time > 0 ? `${timeLabels[m.state]} ${time(m.time, true)}` : '–';
}

const stateCount = ([state, n]) => (state === 'schedule' ? plural(n, state) : `${count(n)} ${state}`);
const countsText = counts => Object.entries(counts).map(stateCount).join(', ');
const sum = counts => Object.values(counts).reduce((a, b) => a + b, 0);

/** A column for a message's ID, subject or key. It keeps its width, however long the errors and values beside it are. */
export const labelColumn = (title, name) => ({ title, classes: name === 'key' ? 'medium' : 'wide', cell: m => (m[name] ? h('span.short.name', inline(m[name])) : '–') });

const foundTable = by => new Table({
  key: m => `${m.state} ${m.ref}`,
  none: 'None. The message has finished, was cancelled, or was never sent.',
  pageRows,
  columns: [
    { title: 'State', classes: 'whole', cell: m => badge(m.state) },
    by === 'key' ? { ...labelColumn('ID', 'id'), classes: null } : labelColumn('Key', 'key'),
    { title: 'When', cell: m => h('span.short.name', when(m)) },
    { title: 'Deliveries', classes: 'number wide', cell: m => count(m.deliveries) },
    { title: 'Reason', classes: 'name', cell: m => (m.reason ? inline(m.reason) : '–') },
    { title: 'Ref', classes: 'wide', cell: m => h('span.short.name', m.ref) },
    labelColumn('Subject', 'subject'),
    { title: 'Value', classes: 'wide name', cell: m => inline(m.value) },
  ],
});

/** One search, by 'id' or 'key'. The server pages it, and each page reads all messages again. */
class Search {
  #ended = new AbortController();
  #outcome = new Action();
  #table;
  #loading; // aborts the request that is under way
  #result;
  #foundAt;
  #state = ''; // of the listed messages; empty for all
  #cursors = []; // the end of each earlier page

  constructor(queue, by, text, hex, onChange) {
    Object.assign(this, { queue, by, text, hex, onChange });
    this.#table = foundTable(by);
    this.#load();
    if (by === 'id') repeat(refreshPause, this.#ended.signal, () => this.#refreshes && !this.#loading && this.#load());
  }

  // A search by key reads the whole queue, and one by ID all messages that it finds. So only a short one by ID repeats by itself.
  get #refreshes() {
    return !heldSince() && sum(this.#result?.counts ?? {}) <= pageRows;
  }

  end() {
    this.#ended.abort();
  }

  /** Returns the result, or nothing if a later request has replaced this one. */
  async #load(state = this.#state, cursors = this.#cursors) {
    this.#loading?.abort();
    this.#loading = new AbortController();
    const signal = AbortSignal.any([this.#loading.signal, this.#ended.signal]);
    const query = { queue: this.queue, [this.by]: this.text, hex: this.hex, state, after: cursors.at(-1) ?? '' };
    redraw();
    const result = await get('find', query, signal).catch(error => ({ problem: error.message }));
    if (signal.aborted) return undefined;

    const isPageGone = !result.messages && !result.problem && (state || cursors.length > 0);
    if (isPageGone) return this.#load(result.counts?.[state] ? state : '', []);
    if (result.counts) this.text = result[this.by]; // it may have lost pasted blanks
    this.#loading = null;
    this.#result = result;
    this.#foundAt = new Date();
    this.#state = state;
    this.#cursors = cursors;
    redraw();
    return result;
  }

  #turn(step) {
    this.#load(this.#state, step < 0 ? this.#cursors.slice(0, -1) : [...this.#cursors, this.#result.next]);
  }

  #question({ counts, problem }) {
    const sought = this.hex ? `${this.text} (hex)` : JSON.stringify(this.text);
    const numbers = counts ? `${problem ? 'at least ' : ''}${countsText(counts)}` : 'they could not be counted';
    const question = this.by === 'id'
      ? `Cancel the unfinished messages of ${this.queue} with the ID ${sought}?`
      : `Cancel all messages of ${this.queue} with the key ${sought}, and drop their dead letters (${numbers})?`;
    if (!counts?.schedule && !problem) return question;
    const schedules = problem ? 'any schedule among them' : plural(counts.schedule, 'schedule');
    return `${question}\nThis ends ${schedules} for all readers of the topic, also for other queues.`;
  }

  async #cancelRequest() {
    const before = this.text;
    const result = await this.#load(); // the question has the present counts
    if (!result) throw new Error('Nothing was cancelled, because another search has begun.');
    if (this.text !== before) return false;
    if (!result.counts && !result.problem) throw new Error(`No message has the ${labels[this.by]} any more.`);
    const action = this.by === 'id' ? 'cancelID' : 'cancelKey';
    return confirm(this.#question(result)) && { queue: this.queue, action, [this.by]: this.text, hex: this.hex };
  }

  #actions(canCancel) {
    const { counts = {}, messages = [], topicIDs } = this.#result;
    const cancellable = Object.keys(counts).some(state => this.by === 'key' || !beyondCancelling.includes(state));
    const dead = messages.filter(m => m.state === 'dead');
    const onSuccess = () => {
      this.onChange();
      this.#load();
    };
    const button = buttons(this.queue, this.#outcome, { topicIDs, onSuccess });
    const onclick = () => this.#outcome.run('queue', () => this.#cancelRequest(), answer => {
      onSuccess();
      return cancelled(answer);
    });
    return [
      canCancel && cancellable && this.#outcome.button(`Cancel by ${labels[this.by]}`, { onclick }),
      dead.length > 0 && [redriveButton(button, 'Redrive', dead), dropButton(button, 'Drop', dead)],
    ];
  }

  #againButton() {
    const isBusy = () => this.#outcome.busy || (this.by === 'key' && Boolean(this.#loading));
    return h('button', { 'aria-disabled': String(isBusy()), onclick: () => isBusy() || this.#load() }, 'Search again');
  }

  #stateChooser(counts) {
    const option = (value, text) => h('option', { key: value, value, selected: value === this.#state }, text);
    return h('select', { 'aria-label': 'State', onchange: event => this.#load(event.target.value, []) },
      option('', 'All states'), Object.entries(counts).map(entry => option(entry[0], stateCount(entry))));
  }

  draw(canCancel) {
    if (!this.#result) return loading();
    const { counts = {}, earlier = 0, messages = [], problem } = this.#result;
    const total = this.#state ? counts[this.#state] : sum(counts);
    return [
      h('div.body',
        h('p.name', `Messages with the ${labels[this.by]} `, h('b', this.text), this.hex && ' (hex)', sum(counts) > 0 && `: ${countsText(counts)}`),
        h('div.buttons.found-tools',
          h('div.searches',
            h('span.muted', `As of ${clock(this.#foundAt)}`),
            this.#againButton(),
            (this.#state || Object.keys(counts).length > 1) && this.#stateChooser(counts)),
          offers('writes') && this.#actions(canCancel)),
        notice(problem),
        this.#outcome.draw()),
      // Each page has its own element, which starts at its top.
      (messages.length > 0 || !problem) && h('div.messages.found', { key: `${this.#state} ${this.#cursors.length}` }, this.#table.draw(messages)),
      messages.length > 0 && total > messages.length && pager(earlier, messages.length, total, step => this.#turn(step)),
    ];
  }
}

/** Returns the function that draws the card, which takes whether messages can be cancelled. onChange is called after each action. */
export function findCard(queue, signal, onChange) {
  const drafts = { id: {}, key: {} }; // they own the forms' elements
  let search; // the last one
  signal.addEventListener('abort', () => search?.end());

  const form = (by, title) => {
    const onsubmit = event => {
      const { message, messageAs } = event.target.elements;
      event.preventDefault();
      search?.end();
      search = new Search(queue, by, message.value, messageAs.value === 'hex', onChange);
    };
    const input = h('span.joined', h('input', { name: 'message', required: true, ...verbatim }), encodings('messageAs', `${title} as`, 'text', 'hex'));
    return h('form', { keep: drafts[by], 'aria-label': `Find by ${labels[by]}`, onsubmit }, h('div.fields', field(title, input), h('button.primary', 'Find')));
  };
  return canCancel => card('Find a message', null, h('div.body.searches', form('id', 'ID'), form('key', 'Key')), search?.draw(canCancel));
}
