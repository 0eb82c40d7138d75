// The card that finds a queue's messages by their ID, and cancels, redrives or drops them.

import { Action } from './action.js';
import { get, repeat } from './api.js';
import { inline } from './bytes.js';
import { h, redraw } from './dom.js';
import { count, plural, time } from './format.js';
import { buttons, dropButton, redriveButton } from './queue-buttons.js';
import { offers } from './store.js';
import { Table } from './table.js';
import { badge, card, field, loading, notice, verbatim } from './widgets.js';

const refreshPause = 2000;
const timeLabels = { delayed: 'due', running: 'since', retrying: 'next attempt', dead: 'dead-lettered' };
const beyondCancelling = ['cancelled', 'dying', 'dead'];

const when = m => (timeLabels[m.state] && m.time > 0 ? `${timeLabels[m.state]} ${time(m.time, true)}` : '–');

/** A column for a message's ID, subject or key. It keeps its width, however long the errors and values beside it are. */
export const labelColumn = (title, name) => ({ title, classes: 'wide', cell: m => (m[name] ? h('span.short.name', inline(m[name])) : '–') });

/** Returns the function that draws the card, which takes whether messages can be cancelled by their ID. */
export function findCard(queue, signal) {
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
  let search; // the last one: {id, outcome, ended, result}

  const load = async current => {
    current.result = await get('find', { queue, id: current.id }, current.ended.signal).catch(error => ({ id: current.id, problem: error.message }));
    redraw();
  };
  const onsubmit = event => {
    event.preventDefault();
    search?.ended.abort();
    const current = { id: event.target.elements.message.value, outcome: new Action(), ended: new AbortController() };
    search = current;
    redraw();
    repeat(refreshPause, current.ended.signal, () => load(current));
  };
  signal.addEventListener('abort', () => search?.ended.abort());

  const tools = (current, canCancel) => {
    const { outcome, result: { id, messages = [] } } = current;
    const cancel = () => outcome.run('queue',
      () => confirm(`Cancel the unfinished messages with the ID ${id}?`) && { queue, action: 'cancelID', id },
      answer => {
        load(current);
        return `Cancelled ${plural(answer.count, 'message')}.`;
      });
    const button = buttons(queue, outcome, () => load(current));
    const dead = table.visible(messages).filter(m => m.state === 'dead').map(m => m.ref);
    return h('div.buttons',
      canCancel && messages.some(m => !beyondCancelling.includes(m.state)) && outcome.button('Cancel by ID', { onclick: cancel }),
      dead.length > 0 && [redriveButton(button, 'Redrive', dead), dropButton(button, 'Drop', dead)]);
  };

  const found = (current, canCancel) => {
    const { id, messages = [], problem } = current.result;
    return [
      h('div.body', h('p.name', 'Messages with the ID ', h('b', id)), offers('writes') && tools(current, canCancel), notice(problem), current.outcome.draw()),
      (messages.length > 0 || !problem) && h('div.messages', table.draw(messages)),
    ];
  };
  return canCancel => card('Find a message', null,
    h('form.body', { keep: table, 'aria-label': 'Find by ID', onsubmit },
      h('div.fields', field('ID', h('input', { name: 'message', required: true, ...verbatim })), h('button.primary', 'Find'))),
    search && (search.result ? found(search, canCancel) : loading()));
}
