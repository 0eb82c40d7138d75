// The card that finds a queue's messages by their ID, and cancels them.

import { Action } from './action.js';
import { get } from './api.js';
import { inline } from './bytes.js';
import { h, redraw } from './dom.js';
import { count, plural, time } from './format.js';
import { offers } from './store.js';
import { Table } from './table.js';
import { badge, card, field, loading, notice, verbatim } from './widgets.js';

const timeLabels = { delayed: 'due', running: 'since', retrying: 'next attempt', dead: 'dead-lettered' };
const beyondCancelling = ['cancelled', 'dying', 'dead'];

const when = m => (timeLabels[m.state] && m.time > 0 ? `${timeLabels[m.state]} ${time(m.time, true)}` : '–');

/** A column for a message's ID, subject or key. It keeps its width, however long the errors and values beside it are. */
export const labelColumn = (title, name) => ({ title, classes: 'wide', cell: m => (m[name] ? h('span.short.name', inline(m[name])) : '–') });

/** Returns the function that draws the card. */
export function findCard(queue) {
  const table = new Table({
    key: m => `${m.state} ${m.ref}`,
    none: 'None. The message has finished, was cancelled, or was never sent.',
    columns: [
      { title: 'State', classes: 'whole', cell: m => badge(m.state), order: (a, b) => a.time - b.time },
      { title: 'When', cell: m => h('span.short', when(m)) },
      { title: 'Deliveries', classes: 'number wide', cell: m => count(m.deliveries) },
      { title: 'Reason', classes: 'name', cell: m => (m.reason ? inline(m.reason) : '–') },
      { title: 'Ref', classes: 'wide', cell: m => h('span.short.name', m.ref) },
      labelColumn('Subject', 'subject'),
      labelColumn('Key', 'key'),
      { title: 'Value', classes: 'wide name', cell: m => inline(m.value) },
    ],
  });
  let search; // the last one: {id, outcome, result}

  const load = async current => {
    current.result = await get('find', { queue, id: current.id }).catch(error => ({ problem: error.message }));
    redraw();
  };
  const onsubmit = event => {
    event.preventDefault();
    search = { id: event.target.elements.message.value, outcome: new Action() };
    redraw();
    load(search);
  };
  const cancel = async current => {
    const { id, outcome } = current;
    if (outcome.busy || !confirm(`Cancel the unfinished messages with the ID ${id}?`)) return;
    await outcome.run('queue', () => ({ queue, action: 'cancelID', id }), answer => `Cancelled ${plural(answer.count, 'message')}.`);
    await load(current);
  };

  const found = current => {
    const { messages = [], problem } = current.result;
    const cancellable = offers('writes') && messages.some(m => !beyondCancelling.includes(m.state));
    return [
      h('div.body', h('p.name', 'Messages with the ID ', h('b', current.id)),
        cancellable && current.outcome.button('Cancel by ID', { onclick: () => cancel(current) }), notice(problem), current.outcome.draw()),
      (messages.length > 0 || !problem) && h('div.messages', table.draw(messages)),
    ];
  };
  return () => card('Find a message', null,
    h('form.body', { keep: table, 'aria-label': 'Find by ID', onsubmit },
      h('div.fields', field('ID', h('input', { name: 'message', required: true, ...verbatim })), h('button.primary', 'Find'))),
    search && (search.result ? found(search) : loading()));
}
