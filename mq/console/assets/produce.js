// The form that produces one record.

import { Action } from './action.js';
import { h } from './dom.js';
import { encodings, field, verbatim } from './widgets.js';

function parseHeaders(text) {
  return text.split(/\r?\n/).filter(line => line.trim()).map(line => {
    const parts = line.match(/^([^:]+): ?(.*)$/s);
    if (!parts) throw new Error(`The header “${line}” is not of the form name: value.`);
    return [parts[1].trim(), parts[2]];
  });
}

function draft(topic, { key, keyAs, value, valueAs, partition, headers }) {
  if (valueAs.value === 'null' && value.value) throw new Error('A null value has no content: empty the field, or choose text or hex.');
  return {
    topic,
    partition: partition.value,
    key: key.value ? { [keyAs.value]: key.value } : null,
    value: valueAs.value === 'null' ? null : { [valueAs.value]: value.value },
    headers: parseHeaders(headers.value),
  };
}

export function produceForm(topic) {
  const send = new Action();
  const onsubmit = event => {
    event.preventDefault();
    send.run('produce', () => draft(topic, event.target.elements), at => `Written to partition ${at.partition} at offset ${at.offset}.`);
  };
  return () => h('details.card.produce', { keep: send }, h('summary', 'Produce a record'),
    h('form.body', { onsubmit },
      field('Key', h('span.joined', h('input', { name: 'key', placeholder: 'none', ...verbatim }), encodings('keyAs', 'Key as', 'text', 'hex'))),
      field('Partition', h('input', { name: 'partition', inputmode: 'numeric', placeholder: 'by the key', ...verbatim })),
      field('Value', h('span.joined', h('textarea', { name: 'value', rows: 4, ...verbatim }), encodings('valueAs', 'Value as', 'text', 'hex', 'null'))),
      field('Headers, one a line', h('textarea', { name: 'headers', rows: 4, placeholder: 'name: value', ...verbatim })),
      h('div', send.button('Produce', { class: 'primary' }), send.draw())));
}
