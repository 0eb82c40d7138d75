// The buttons that act on a queue and its messages.

import { plural } from './format.js';

/** Returns the function that makes a button for an action on the queue, which asks a question first if there is one. */
export function buttons(queue, outcome, onSuccess = () => {}) {
  return (text, action, success, question, refs) => outcome.button(text, {
    key: text,
    onclick: () => outcome.run('queue', () => {
      if (refs?.length === 0) throw new Error('Choose at least one message.');
      return (!question || confirm(question)) && { queue, action, refs };
    }, answer => {
      onSuccess();
      return success(answer);
    }),
  });
}

export const sentBack = answer => `Sent ${plural(answer.count, 'message')} back.`;

export const redriveButton = (button, text, refs) => button(text, 'redrive', sentBack, null, refs);

export const dropButton = (button, text, refs) =>
  button(text, 'drop', answer => `Dropped ${plural(answer.count, 'dead letter')}.`, `Drop ${plural(refs.length, 'dead letter')}?`, refs);
