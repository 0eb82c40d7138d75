// The card that finds a queue's messages by their ID or key, and cancels, redrives or drops them.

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
const countsText = counts => Object.entries(counts).map(([state, n]) => `${count(n)} ${state}`).join(', ');

/** A column for a message's ID, subject or key. It keeps its width, however long the errors and values beside it are. */
export const labelColumn = (title, name) => ({ title, classes: name === 'key' ? 'medium' : 'wide', cell: m => (m[name] ? h('span.short.name', inline(m[name])) : '–') });

/** Returns the function that draws the card, which takes whether messages can be cancelled. */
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
  const keyForm = {}; // owns that form's element
  let search; // the last one: {by, text, outcome, ended, result}; by is 'id' or 'key'

  const load = async current => {
    const sought = { [current.by]: current.text };
    current.result = await get('find', { queue, ...sought }, current.ended.signal).catch(error => ({ ...sought, problem: error.message }));
    redraw();
  };
  const submitter = by => event => {
    event.preventDefault();
    search?.ended.abort();
    const current = { by, text: event.target.elements.message.value, outcome: new Action(), ended: new AbortController() };
    search = current;
    redraw();
    if (by === 'id') repeat(refreshPause, current.ended.signal, () => load(current));
    else load(current); // a search by key reads the whole queue
  };
  signal.addEventListener('abort', () => search?.ended.abort());

  const cancelButton = (current, text, request) => current.outcome.button(text, {
    onclick: () => current.outcome.run('queue', request, answer => {
      load(current);
      return `Cancelled ${plural(answer.count, 'message')}.`;
    }),
  });
  const cancelID = ({ result: { id } }) => confirm(`Cancel the unfinished messages with the ID ${id}?`) && { queue, action: 'cancelID', id };
  const cancelKey = async current => {
    const { key } = current.result;
    current.text = key;
    await load(current); // the question has the present counts
    const { counts, problem } = current.result;
    if (current.result.key !== key || current.ended.signal.aborted) return false;
    if (!counts && !problem) throw new Error('No message has the key any more.');
    const numbers = counts ? `${problem ? 'at least ' : ''}${countsText(counts)}` : 'they could not be counted';
    return confirm(`Cancel all messages of ${queue} with the key ${JSON.stringify(key)}, and drop their dead letters (${numbers})?`) && { queue, action: 'cancelKey', key };
  };

  const tools = (current, canCancel) => {
    const { by, outcome, result: { messages = [] } } = current;
    const button = buttons(queue, outcome, () => load(current));
    const dead = table.visible(messages).filter(m => m.state === 'dead');
    return h('div.buttons',
      canCancel && by === 'id' && messages.some(m => !beyondCancelling.includes(m.state)) && cancelButton(current, 'Cancel by ID', () => cancelID(current)),
      canCancel && by === 'key' && messages.length > 0 && cancelButton(current, 'Cancel by key', () => cancelKey(current)),
      dead.length > 0 && [redriveButton(button, 'Redrive', dead), dropButton(button, 'Drop', dead)]);
  };

  const found = (current, canCancel) => {
    const { id, key, counts, messages = [], problem } = current.result;
    const title = current.by === 'id' ? ['Messages with the ID ', h('b', id)] : ['Messages with the key ', h('b', key), counts && `: ${countsText(counts)}`];
    return [
      h('div.body', h('p.name', title), offers('writes') && tools(current, canCancel), notice(problem), current.outcome.draw()),
      (messages.length > 0 || !problem) && h('div.messages', table.draw(messages)),
    ];
  };
  const form = (by, label, keep) => h('form', { keep, 'aria-label': `Find by ${label}`, onsubmit: submitter(by) },
    h('div.fields', field(by === 'id' ? 'ID' : 'Key', h('input', { name: 'message', required: true, ...verbatim })), h('button.primary', 'Find')));
  return canCancel => card('Find a message', null,
    h('div.body.searches', form('id', 'ID', table), form('key', 'key', keyForm)),
    search && (search.result ? found(search, canCancel) : loading()));
}
