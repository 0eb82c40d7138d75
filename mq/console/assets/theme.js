// Light or dark: as the system says, until the viewer chooses.

import { h } from './dom.js';

const root = document.documentElement;

function withStorage(use) {
  try {
    return use(localStorage);
  } catch {
    return null; // the browser forbids it, and the choice lasts as long as the page
  }
}

root.dataset.theme = withStorage(storage => storage.getItem('vivarium-theme')) ?? '';

function toggle() {
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const next = (root.dataset.theme || system) === 'dark' ? 'light' : 'dark';
  root.dataset.theme = next === system ? '' : next;
  withStorage(storage => storage.setItem('vivarium-theme', root.dataset.theme));
}

export const themeButton = h('button.theme', { onclick: toggle, 'aria-label': 'Light or dark', title: 'Light or dark' },
  h('svg', { viewBox: '0 0 16 16', 'aria-hidden': 'true' }, h('circle', { cx: 8, cy: 8, r: 6.5 }), h('path', { d: 'M8 1.5a6.5 6.5 0 0 1 0 13z' })));
