// The forms that create topics, declare queues, change settings and reset offsets.

import { Action } from './action.js';
import { h } from './dom.js';
import { plural } from './format.js';
import { field, link, verbatim } from './widgets.js';

const text = (label, name, attributes) => field(label, h('input', { name, ...verbatim, ...attributes }));
const number = (label, name, placeholder) => text(label, name, { inputmode: 'numeric', placeholder });
const choice = (label, name, options) => field(label, h('select', { name }, options.map(option => h('option', { key: option, value: option }, option))));
const lines = area => area.value.split(/\r?\n/).map(line => line.trim()).filter(Boolean);

/** A form that posts request(fields, button) to a route. question(fields) is asked first. It returns the function that draws it around its contents. */
function form(route, request, success, question) {
  const action = new Action();
  const onsubmit = event => {
    event.preventDefault();
    const fields = event.target.elements;
    if (action.busy || (question && !confirm(question(fields)))) return;
    let sent;
    action.run(route, () => (sent = request(fields, event.submitter)), answer => success(sent, answer));
  };
  return (label, controls, submit, ...buttons) => h('form.body', { 'aria-label': label, onsubmit },
    h('div.fields', controls, action.button(submit, { class: 'primary' }), buttons), action.draw());
}

const folded = (title, draw, controls, submit) => h('details.card', h('summary', title), draw(title, controls, submit));

function parseSetting(line) {
  const parts = line.match(/^([^=]+)=(.*)$/s);
  if (!parts) throw new Error(`The setting “${line}” is not of the form name=value.`);
  return [parts[1].trim(), parts[2].trim()];
}

export function createForm() {
  const draw = form('create',
    f => ({ name: f.topic.value, partitions: f.partitions.value, replicas: f.replicas.value, settings: lines(f.settings).map(parseSetting) }),
    sent => ['Created ', link('topic', sent.name), '.']);
  return () => folded('Create a topic', draw, [
    text('Name', 'topic', { required: true }), number('Partitions', 'partitions', 'default'), number('Replicas', 'replicas', 'default'),
    field('Settings, one a line', h('textarea', { name: 'settings', rows: 2, placeholder: 'retention.ms=86400000', ...verbatim })),
  ], 'Create');
}

export function declareForm() {
  const draw = form('declare', f => ({
    name: f.queue.value, topic: f.topic.value, deadLetters: f.letters.value, priorities: f.priorities.value, deliveriesMax: f.deliveries.value,
    subjects: f.subjects.value.split(/\s+/).filter(Boolean), orderByKey: f.order.checked,
  }), sent => ['Declared ', link('queue', sent.name), '.']);
  return () => folded('Declare a queue', draw, [
    text('Name', 'queue', { required: true }), text('Topic', 'topic', { required: true }), text('Topic of dead letters', 'letters', { placeholder: 'none' }),
    text('Subjects', 'subjects', { placeholder: 'all' }), number('Priorities', 'priorities', '1'), number('Deliveries', 'deliveries', '5'),
    h('label.check', h('input', { type: 'checkbox', name: 'order' }), 'Order by key'),
  ], 'Declare');
}

/** owner is {topic} or {group}. The result takes the settings that there are. */
export function settingForm(owner) {
  const draw = form('setting',
    (f, button) => ({ ...owner, name: f.setting.value, value: button?.name === 'default' ? null : f.content.value }),
    sent => (sent.value === null ? `${sent.name} has its default again.` : `${sent.name} is set.`));
  return list => draw('Change a setting', [choice('Setting', 'setting', list.map(s => s.name).sort()), text('Value', 'content')],
    'Set', h('button', { name: 'default' }, 'Back to the default'));
}

function resetRequest(group, f) {
  const at = f.to.value === 'time' ? new Date(f.time.value).getTime() : f.offset.value;
  if (Number.isNaN(at)) throw new Error('The time is missing.');
  if (f.to.value !== 'time' && f.time.value) throw new Error('A time is given: choose “time”, or empty the field.');
  if (f.to.value !== 'offset' && f.offset.value) throw new Error('An offset is given: choose “offset”, or empty the field.');
  return { group, topic: f.topic.value, partition: f.partition.value, to: f.to.value, at: String(at) };
}

/** The result takes the group's topics. */
export function resetForm(group) {
  const draw = form('reset', f => resetRequest(group, f), (_, answer) => `Moved in ${plural(answer.partitions, 'partition')}.`,
    f => `Move ${group} in ${f.topic.value}? It will read records again, or skip them.`);
  return topics => folded('Reset offsets', draw, [
    choice('Topic', 'topic', topics), number('Partition', 'partition', 'all'), choice('To', 'to', ['earliest', 'latest', 'time', 'offset']),
    text('Time', 'time', { type: 'datetime-local', step: 1 }), number('Offset', 'offset'),
  ], 'Reset');
}
