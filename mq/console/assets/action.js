// A request that changes something, with its outcome. A second press does nothing while it runs, nor within the time of a double click.

import { post } from './api.js';
import { h, redraw } from './dom.js';
import { notice } from './widgets.js';

const doubleClickMillis = 500;

export class Action {
  #running = false;
  #pressTimer;
  #outcome;

  get justPressed() {
    return Boolean(this.#pressTimer);
  }

  get busy() {
    return this.#running || this.justPressed;
  }

  /** body() returns the request, or nothing if the viewer has declined. It may be async, and may throw. success(answer) words the outcome. */
  async run(route, body, success = () => '') {
    if (this.busy) return;
    this.#running = true;
    this.#pressTimer = setTimeout(() => this.#endPress(), doubleClickMillis);
    this.#outcome = null;
    redraw();
    try {
      const request = await body();
      if (request) this.#outcome = notice(success(await post(route, request, { once: true })), 'good');
    } catch (error) {
      this.#outcome = notice(error.message, 'bad');
      this.#endPress();
    }
    this.#running = false;
    redraw();
  }

  #endPress() {
    clearTimeout(this.#pressTimer);
    this.#pressTimer = null;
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
