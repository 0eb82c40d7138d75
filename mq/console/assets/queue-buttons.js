// The buttons that act on a queue and its messages.

import { count, plural } from './format.js';

const namedMax = 12;
const nameLengthMax = 60;

function quoted({ text, hex, clipped }) {
  const characters = [...text ?? hex];
  const beginning = characters.slice(0, nameLengthMax).join('');
  const isCut = clipped || characters.length > nameLengthMax;
  return `${hex ? `hex ${beginning}` : JSON.stringify(beginning)}${isCut ? '…' : ''}`;
}

function nameOf(m) {
  const parts = [['ID', m.id], ['key', m.key], ['value', m.value]].filter(([, blob]) => blob?.size > 0);
  return [m.ref, ...parts.map(([label, blob]) => `${label} ${quoted(blob)}`)].join(', ');
}

function names(messages) {
  const more = messages.length - namedMax;
  return [...messages.slice(0, namedMax).map(nameOf), ...more > 0 ? [`and ${count(more)} more`] : []];
}

/**
 * Returns the function that makes a button for an action on the queue, or on some chosen messages. The button asks a question first
 * if there is one, and names those messages in it. topicIDs are those of the list from which the messages are chosen.
 */
export function buttons(queue, outcome, { topicIDs, onSuccess } = {}) {
  return (text, action, success, question, chosen) => outcome.button(chosen?.length ? `${text} (${count(chosen.length)})` : text, {
    key: text,
    onclick: () => outcome.run('queue', () => {
      if (chosen?.length === 0) throw new Error('Choose at least one message.');
      if (question && !confirm([question, ...names(chosen ?? [])].join('\n'))) return false;
      return { queue, action, ...chosen && { refs: chosen.map(m => m.ref), topicIDs } };
    }, answer => {
      onSuccess?.();
      return success(answer);
    }),
  });
}

export const cancelled = answer => `Cancelled ${plural(answer.count, 'message')}.`;
export const sentBack = answer => `Sent ${plural(answer.count, 'message')} back.`;

export const redriveButton = (button, text, chosen) =>
  button(text, 'redrive', sentBack, `Send ${plural(chosen.length, 'dead letter')} back to the queue?`, chosen);

export const dropButton = (button, text, chosen) =>
  button(text, 'drop', answer => `Dropped ${plural(answer.count, 'dead letter')}.`, `Drop ${plural(chosen.length, 'dead letter')}?`, chosen);
