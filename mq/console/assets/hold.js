// Keeps the page still while the viewer may aim at a box, so that a click or a tap cannot hit the neighbour.
// A mouse shows its aim. A finger does not, so on a touch screen the page is held while a list with boxes is in view.

import { h } from './dom.js';
import { clock } from './format.js';
import { heldSince, hold, holdHidesWrite } from './store.js';

const listsWithBoxes = 'table:has(input)';

let byTouch = matchMedia('(pointer: coarse)').matches;

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
}

/** Call it whenever a list may have come into view, or left it. To show a write it ends the hold for one draw, which then holds again. */
export function holdForTouch() {
  if (byTouch) hold(!holdHidesWrite() && [...document.querySelectorAll(listsWithBoxes)].some(isInView));
}

function onPointer(event) {
  byTouch = event.pointerType === 'touch';
  if (byTouch) holdForTouch();
  else hold(Boolean(event.target.closest?.(listsWithBoxes)));
}

export function holdWhileAiming() {
  addEventListener('pointermove', onPointer);
  addEventListener('pointerdown', onPointer);
  addEventListener('pointerout', event => byTouch || event.relatedTarget || hold(false));
  addEventListener('keydown', () => byTouch || hold(false));
  addEventListener('scroll', holdForTouch);
  addEventListener('resize', holdForTouch);
}

/** Says that the page is held, wherever it is scrolled to. After "Update", the next draw holds the newest rows. */
export const heldNote = () => heldSince()
  && h('div.held', `Held since ${clock(heldSince())}`, byTouch && h('button', { onclick: () => hold(false) }, 'Update'));
