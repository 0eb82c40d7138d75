// The forms that create topics, declare queues, change settings and reset offsets.

import { Action } from './action.js';
import { post } from './api.js';
import { h } from './dom.js';
import { offset, plural, settingValue } from './format.js';
import { field, link, verbatim } from './widgets.js';

const text = (label, name, attributes) => field(label, h('input', { name, ...verbatim, ...attributes }));
const number = (label, name, placeholder) => text(label, name, { inputmode: 'numeric', placeholder });
const choice = (label, name, options) => field(label, h('select', { name, required: true },
  options.map(option => h('option', { key: option, value: option }, option || 'Choose…'))));
const lines = area => area.value.split(/\r?\n/).map(line => line.trim()).filter(Boolean);

/**
 * A form that posts request(fields, button) to a route. With a question, it first asks the console what the request would do,
 * and the viewer question(request, that answer). The request then carries the answer as `confirmed`.
 * It returns the function that draws it around its contents.
 */
function form(route, request, success, question) {
  const action = new Action();
  const onsubmit = event => {
    event.preventDefault();
    let sent;
    const confirmed = async () => {
      sent = request(event.target.elements, event.submitter);
      if (!question) return sent;
      const preview = await post(route, { ...sent, preview: true });
      return confirm(question(sent, preview)) && { ...sent, confirmed: preview };
    };
    action.run(route, confirmed, answer => success(sent, answer));
  };
  return (label, controls, submit, second) => h('form.body', { keep: action, 'aria-label': label, onsubmit },
    h('div.fields', controls, action.button(submit, { class: 'primary' }), second && action.button(second, { name: 'second' })), action.draw());
}

const folded = (title, draw, controls, submit) => h('details.card', { keep: draw }, h('summary', title), draw(title, controls, submit));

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
    text('Name', 'queue', { required: true }), text('Topic', 'topic', { required: true }), text('Topic of dead letters', 'letters', { placeholder: 'default' }),
    text('Subjects', 'subjects', { placeholder: 'all' }), number('Priorities', 'priorities', '1'), number('Deliveries', 'deliveries', 'default'),
    h('label.check', h('input', { type: 'checkbox', name: 'order' }), 'Order by key'),
  ], 'Declare');
}

const deletingSettings = ['cleanup.policy', 'retention.ms', 'retention.bytes'];

function settingQuestion({ topic, group, name, value }, { current, fallback }) {
  const shown = known => settingValue(name, known);
  const toDefault = fallback === undefined ? 'its default' : `its default, ${shown(fallback)}`;
  const warning = deletingSettings.includes(name) ? ' The brokers delete the records that the new value does not keep.' : '';
  return `Change ${name} of ${topic ?? group} from ${shown(current)} to ${value === null ? toDefault : shown(value)}?${warning}`;
}

/** owner is {topic} or {group}. The result takes the settings that there are. */
export function settingForm(owner) {
  const draw = form('setting',
    (f, button) => ({ ...owner, name: f.setting.value, value: button?.name === 'second' ? null : f.content.value }),
    sent => (sent.value === null ? `${sent.name} has its default again.` : `${sent.name} is set.`), settingQuestion);
  let names = []; // they stay while the brokers do not respond, and with them the viewer's choice
  return list => {
    if (list.length) names = list.map(s => s.name).sort();
    return draw('Change a setting', [choice('Setting', 'setting', ['', ...names]), text('Value', 'content')], 'Set', 'Back to the default');
  };
}

function resetRequest(group, f) {
  const at = f.to.value === 'time' ? new Date(f.time.value).getTime() : f.offset.value;
  if (Number.isNaN(at)) throw new Error('The time is missing.');
  if (f.to.value !== 'time' && f.time.value) throw new Error('A time is given: choose “time”, or empty the field.');
  if (f.to.value !== 'offset' && f.offset.value) throw new Error('An offset is given: choose “offset”, or empty the field.');
  return { group, topic: f.topic.value, partition: f.partition.value, to: f.to.value, at: String(at) };
}

const movesShownMax = 12;

function resetQuestion({ group, topic }, { moves, members }) {
  const describe = ({ partition, from, to, end }) => `Partition ${partition}: from offset ${offset(from)} to ${to}, with ${plural(end - to, 'record')} left to read`;
  const more = moves.length > movesShownMax ? [`and ${plural(moves.length - movesShownMax, 'more partition')}`] : [];
  const pause = members ? [`The group has ${plural(members, 'member')}. It will stop reading all its topics for one session timeout.`] : [];
  return [`Move ${group} in ${topic}?`, ...moves.slice(0, movesShownMax).map(describe), ...more, ...pause].join('\n');
}

/** The result takes the group's topics. */
export function resetForm(group) {
  const draw = form('reset', f => resetRequest(group, f), (_, { moves }) => `Moved in ${plural(moves.length, 'partition')}.`, resetQuestion);
  return topics => folded('Reset offsets', draw, [
    choice('Topic', 'topic', topics), number('Partition', 'partition', 'all'), choice('To', 'to', ['earliest', 'latest', 'time', 'offset']),
    text('Time', 'time', { type: 'datetime-local', step: 1 }), number('Offset', 'offset'),
  ], 'Reset');
}
