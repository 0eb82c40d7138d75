// One queue: its counts, its messages by state, and what can be done to them.

import { Action } from './action.js';
import { inline } from './bytes.js';
import { h, redraw } from './dom.js';
import { age, byText, count, plural, time, zonedTime } from './format.js';
import { buttons, cancelled, dropButton, redriveButton, sentBack } from './queue-buttons.js';
import { findCard, labelColumn } from './queue-find.js';
import { QueueHistory } from './queue-history.js';
import { offers, row, watch } from './store.js';
import { Table } from './table.js';
import { figure, queueState } from './view-queues.js';
import { badge, card, empty, heading, link, loading, notice, tile } from './widgets.js';

const earliestFirst = (a, b) => a.time - b.time || byText(a.ref, b.ref);
const latestFirst = (a, b) => earliestFirst(b, a);

// A tick must not pass to another message with the same ref. Brokers store a schedule anew at each tick, and a delayed message when they move it.
function identity(m) {
  if (m.state === 'schedule') return `${m.ref} ${m.repeat} ${m.id?.text ?? m.id?.hex}`;
  return `${m.ref} ${m.state === 'delayed' ? m.time : m.stored}`;
}

/** Returns the ticked messages that a list may have left out, because it ends before them. */
function beyondEnd(messages, ticked, order) {
  const last = messages.toSorted(order).at(-1);
  return ticked.filter(m => !messages.some(listed => listed.ref === m.ref) && (!last || order(last, m) < 0));
}

/**
 * A list of messages. tools(button, messages) gives the buttons for those that are chosen. unlisted says why messages may be counted
 * although the list is empty.
 */
function messageCard(queue, title, none, columns, tools, { descends = false, unlisted = 'The counted messages have just left this state.' } = {}) {
  const order = descends ? latestFirst : earliestFirst;
  let chosen = new Map(); // the ticked messages, by identity
  const untick = () => chosen.clear();
  const outcome = new Action();
  const box = m => {
    const onchange = event => {
      if (event.target.checked) chosen.set(identity(m), m);
      else chosen.delete(identity(m));
      redraw();
    };
    const text = h('span.short.name', m.ref);
    return offers('writes') ? h('label.check', h('input', { type: 'checkbox', checked: chosen.has(identity(m)), onchange }), text) : text;
  };
  const table = new Table({
    key: m => m.ref,
    none,
    columns: [
      { title: 'Ref', cell: box, descends, order },
      { ...labelColumn('ID', 'id'), classes: null },
      labelColumn('Subject', 'subject'),
      ...columns,
      labelColumn('Key', 'key'),
      { title: 'Value', classes: columns.length > 1 ? 'wide name' : 'name', cell: m => inline(m.value) }, // a phone shows the error instead
    ],
  });
  const draw = (list, total = 0) => {
    const button = buttons(queue, outcome, { topicIDs: row('detail').topicIDs, onSuccess: untick });
    const { messages = [], problem, full, read } = total > 0 ? list : {}; // a list may be older than its count
    const isUnread = total === 0 && row('detail').queue.problem; // an incomplete count of 0 proves nothing
    const missing = messages.length === 0 && total > 0;
    const isPartial = full || problem || isUnread || total > messages.length;
    const rows = [...messages, ...isPartial ? beyondEnd(messages, [...chosen.values()], order) : []];
    const ticked = rows.filter(m => chosen.has(identity(m))); // also on other pages
    chosen = new Map(ticked.map(m => [identity(m), m]));
    return card(title,
      offers('writes') && h('span.buttons', tools(button, ticked)),
      h('div.outcomes', notice(problem), outcome.draw()),
      isUnread && empty('This cannot be read now.'),
      missing && !problem && (read ? empty(unlisted) : loading()),
      !isUnread && !missing && h('div.messages', table.draw(rows)),
      messages.length > 0 && total > rows.length && h('footer', `${count(rows.length)} of ${count(total)}. The command vivarium queues lists all.`));
  };
  return { draw, untick };
}

/** The time between a message's own and that of the counts. The browser's clock may be wrong. */
const span = (m, sign) => h('time', { title: time(m.time) }, age(Math.max(sign * (m.time - row('detail').at), 1)));

const attemptColumns = [
  { title: 'Deliveries', classes: 'number wide', cell: m => count(m.deliveries) },
  { title: 'Reason', classes: 'name', cell: m => (m.reason ? inline(m.reason) : '–') },
];

const cancelButton = (button, chosen) => button('Cancel these', 'cancelListed', cancelled, `Cancel ${plural(chosen.length, 'message')}?`, chosen);

const waitingCard = queue => messageCard(queue, 'Waiting', 'No message is ready or blocked.',
  [{ title: 'State', classes: 'whole', cell: m => badge(m.state) }, ...attemptColumns], cancelButton);

const runningCard = queue => messageCard(queue, 'Running', 'No receiver holds a message.',
  [{ title: 'For', classes: 'whole', cell: m => span(m, -1) }, ...attemptColumns], cancelButton);

const retryingCard = queue => messageCard(queue, 'Retrying', 'No message waits for a retry.',
  [{ title: 'Next attempt', classes: 'whole', cell: m => ['in ', span(m, 1)] }, ...attemptColumns],
  (button, chosen) => {
    const success = answer => `Made ${plural(answer.count, 'message')} ready.`;
    return [
      button('Retry chosen now', 'retry', success, `Retry ${plural(chosen.length, 'message')} now?`, chosen),
      cancelButton(button, chosen),
      button('Retry all now', 'retryAll', success),
    ];
  });

const crowdedOut = others => `Older brokers list only the ${others} if many are due sooner. The command vivarium queues lists all.`;

const delayedCard = queue => messageCard(queue, 'Delayed messages', 'No message is delayed.',
  [{ title: 'Due', classes: 'whole', cell: m => time(m.time, true) }],
  (button, chosen) => button('Cancel chosen', 'cancel', cancelled, `Cancel ${plural(chosen.length, 'message')}, for all readers of the topic?`, chosen),
  { unlisted: `None is listed. A schedule counts as delayed while its tick is due. ${crowdedOut('schedules')}` });

const schedulesCard = queue => messageCard(queue, 'Schedules', 'The queue has no schedule.',
  [{ title: 'Repeat', classes: 'name', cell: m => m.repeat }, { title: 'Next tick', cell: m => zonedTime(m.time) }],
  (button, chosen) => button('End chosen', 'cancel', answer => `Ended ${plural(answer.count, 'schedule')}.`,
    `End ${plural(chosen.length, 'schedule')}, for all readers of the topic?`, chosen),
  { unlisted: `None is listed. ${crowdedOut('delayed messages')}` });

const lettersCard = queue => messageCard(queue, 'Dead letters', 'The queue has no dead letters.', [
  { title: 'Dead-lettered', classes: 'wide whole', cell: m => time(m.time, true) },
  { title: 'Deliveries', classes: 'number wide', cell: m => count(m.deliveries) },
  { title: 'Reason', classes: 'name', cell: m => inline(m.reason) },
], (button, chosen) => [
  redriveButton(button, 'Redrive chosen', chosen),
  dropButton(button, 'Drop chosen', chosen),
  button('Redrive all', 'redriveAll', sentBack, `Send all dead letters of ${queue} back to the queue?`),
], { descends: true });

function controls({ name, paused }, button) {
  return h('div.buttons',
    paused ? button('Resume', 'resume', () => 'Resumed.') : button('Pause', 'pause', () => 'Paused.'),
    button('Purge', 'purge', answer => `Purged ${plural(answer.count, 'message')}.`, `Discard all messages of ${name} that no receiver holds, also the delayed ones? Schedules stay.`),
    button('Delete', 'delete', ({ kept }) => `Deleted.${kept ? ` Kept with their records, which a new queue of this name would find again: ${kept.join(', ')}.` : ''}`,
      `Delete ${name} with its messages, its dead letters, and its topics? Topics that other groups use, or that no queue has created, stay.`));
}

/** A count, whose label leads to the card that lists its messages. */
function countTile(label, text, list = label) {
  const onclick = () => {
    const section = document.querySelector(`section[aria-label="${list}"]`);
    section.tabIndex = -1;
    section.focus();
    section.scrollIntoView();
  };
  return tile(h('button', { onclick }, label), text);
}

const tiles = q => h('div.tiles',
  countTile('Ready', figure(q, 'ready'), 'Waiting'),
  countTile('Running', figure(q, 'locked')),
  countTile('Retrying', figure(q, 'retrying')),
  countTile('Blocked', figure(q, 'blocked'), 'Waiting'),
  countTile('Delayed', figure(q, 'delayed'), 'Delayed messages'),
  q.deadLetters ? countTile('Dead', figure(q, 'dead'), 'Dead letters') : tile('Dead', figure(q, 'dead')),
  q.schedules > 0 && countTile('Schedules', count(q.schedules)),
  tile('Oldest', age(q.oldestMs)));

const receivers = q => `${figure(q, 'receivers')} ${q.receivers === 1 ? 'receiver' : 'receivers'}`;

/** Says what the alerts mean that no list explains. */
function advice({ dropped, deadLetters, atLimit }) {
  const cure = deadLetters ? '' : ' Give the queue a topic for dead letters to keep the messages that fail permanently.';
  return [
    dropped > 0 && notice(`The queue has lost ${plural(dropped, 'message')}: dropped without a dead letter, or removed by retention.${cure} A purge resets this count.`, 'bad'),
    atLimit && notice('A partition has reached its limit of unfinished messages. Newer ones wait until some are finished.', 'bad'),
  ];
}

export function queue(query, signal) {
  const name = query.get('name') ?? '';
  const outcome = new Action();
  const history = new QueueHistory();
  const waiting = waitingCard(name);
  const running = runningCard(name);
  const retrying = retryingCard(name);
  const delayed = delayedCard(name);
  const schedules = schedulesCard(name);
  const letters = lettersCard(name);
  const untickAll = () => [waiting, running, retrying, delayed, schedules, letters].forEach(list => list.untick());
  const find = findCard(name, signal, untickAll);
  let topicIDs; // new topics use the refs of the ticked messages again
  let hadSchedules = false; // their card stays after the last has ended, with the outcome
  watch({ view: 'queue', name });
  return () => {
    const page = row('detail');
    const shown = page?.queue;
    const isQueue = shown && !shown.ofTable; // the group of a table has only dead letters and timers
    if (shown) history.add(page.at, shown);
    if (page?.topicIDs && page.topicIDs !== topicIDs) {
      topicIDs = page.topicIDs;
      untickAll();
    }
    hadSchedules ||= shown?.schedules > 0;
    return [
      heading(name, shown && [badge(isQueue ? receivers(shown) : 'of a table'), shown.priorities > 1 && badge(`${shown.priorities} priorities`), queueState(shown)]),
      notice(row('problem') || shown?.problem),
      shown && advice(shown),
      shown?.topics && h('p', 'Reads ', shown.topics.map(topic => [link('topic', topic), ', ']),
        shown.deadLetters && ['dead-letters to ', link('topic', shown.deadLetters), ', '], 'and is ', link('group', name, 'a group'), ' with partitions, members and settings.'),
      h('div', isQueue && offers('writes') && controls(shown, buttons(name, outcome)), outcome.draw()),
      shown && [
        isQueue && [tiles(shown), history.draw()],
        find(isQueue),
        isQueue && retrying.draw(page.retrying, shown.retrying),
        delayed.draw(page.delayed, shown.delayed),
        hadSchedules && schedules.draw(page.schedules, shown.schedules),
        shown.deadLetters && letters.draw(page.dead, shown.dead),
        // These are last, since their heights change all the time.
        isQueue && waiting.draw(page.waiting, (shown.ready ?? 0) + (shown.blocked ?? 0)),
        isQueue && running.draw(page.running, shown.locked),
      ],
      page ? !shown && empty('There is no such queue.') : !row('problem') && loading(),
    ];
  };
}
