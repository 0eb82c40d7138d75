// A request that changes something, with its outcome. A second press while it runs does nothing.

import { post } from './api.js';
import { h, redraw } from './dom.js';
import { notice } from './widgets.js';

export class Action {
  busy = false;
  #outcome;

  /** body() returns the request and may throw; success(answer) words the outcome. */
  async run(route, body, success = () => '') {
    if (this.busy) return;
    this.busy = true;
    this.#outcome = null;
    redraw();
    try {
      this.#outcome = notice(success(await post(route, body())), 'good');
    } catch (error) {
      this.#outcome = notice(error.message, 'bad');
    }
    this.busy = false;
    redraw();
  }

  /** A disabled button would lose the focus. */
  button(text, attributes) {
    return h('button', { 'aria-disabled': String(this.busy), ...attributes }, text);
  }

  draw() {
    return h('div.outcome', { role: 'status' }, this.#outcome);
  }
}
