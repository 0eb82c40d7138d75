// Keeps the page still while the viewer may aim at a box, so that a click or a tap cannot hit the neighbour.
// A mouse shows its aim. A finger does not, so on a touch screen the page is held while a list with boxes is in view.

import { h, redraw } from './dom.js';
import { clock } from './format.js';
import { heldSince, hold } from './store.js';

const listsWithBoxes = 'table:has(input)';
const outcomeMillis = 3000; // a write shows in the lists within two polls

let byTouch = matchMedia('(pointer: coarse)').matches;
let outcomeTimer;

function isInView(element) {
  const { top, bottom } = element.getBoundingClientRect();
  return bottom > 0 && top < innerHeight;
}

/** Call it whenever a list may have come into view, or left it. */
export function holdForTouch() {
  if (byTouch) hold(!outcomeTimer && [...document.querySelectorAll(listsWithBoxes)].some(isInView));
}

/** Lets the page follow the cluster for a moment, so that the viewer sees what a write has changed. */
export function showOutcome() {
  clearTimeout(outcomeTimer);
  outcomeTimer = setTimeout(() => {
    outcomeTimer = null;
    redraw();
  }, outcomeMillis);
  holdForTouch();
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
