// The frame of the page: which view the address names, the bar above it, and the keys.

import { drawWith, h, redraw, render } from './dom.js';
import { heldNote, holdForTouch, holdWhileAiming } from './hold.js';
import { noteChanges } from './journal.js';
import { connection, heldSince, isOutdated, offers, row } from './store.js';
import { themeButton } from './theme.js';
import { amqp } from './view-amqp.js';
import { brokers } from './view-brokers.js';
import { ensemble } from './view-ensemble.js';
import { group } from './view-group.js';
import { groups } from './view-groups.js';
import { mqtt, stored } from './view-mqtt.js';
import { queue } from './view-queue.js';
import { queues } from './view-queues.js';
import { topic } from './view-topic.js';
import { topics } from './view-topics.js';
import { znode } from './view-znode.js';
import { badge, href, loading, notice } from './widgets.js';

// A view is a function of the address's query and of a signal that aborts when the viewer leaves. It returns the function that describes it.
const sections = [
  { title: 'Topics', needs: 'kafka', views: { topics, topic } },
  { title: 'Queues', needs: 'kafka', views: { queues, queue } },
  { title: 'Groups', needs: 'kafka', views: { groups, group } },
  { title: 'Brokers', needs: 'kafka', views: { brokers } },
  { title: 'Ensemble', needs: 'zookeeper', views: { ensemble } },
  { title: 'Znodes', needs: 'zookeeper', views: { znode } },
  { title: 'MQTT', needs: 'zookeeper', gateway: 'mqtt', views: { mqtt, stored } },
  { title: 'AMQP', needs: 'zookeeper', gateway: 'amqp', views: { amqp } },
];

// A gateway's section has a tab once such a gateway has run. Its address works without one.
const hasContent = section => !section.gateway || row('gateways')?.[section.gateway] || section === current.section;
const offered = () => sections.filter(section => offers(section.needs) && hasContent(section));
const home = section => href(Object.keys(section.views)[0]);
const focusMain = () => document.querySelector('main')?.focus({ preventScroll: true });
let current;

function navigate() {
  const [, name, search] = location.hash.match(/^#?([^?]*)(.*)$/s);
  const query = new URLSearchParams(search);
  const section = sections.find(s => Object.hasOwn(s.views, name));
  const leaving = new AbortController();
  current?.leaving.abort();
  current = { key: location.hash, section: section ?? sections[0], leaving, draw: (section?.views[name] ?? topics)(query, leaving.signal) };
  document.title = `${query.get('name') || current.section.title} · vivarium`;
  scrollTo(0, 0);
  focusMain();
  redraw();
}

function freshness() {
  if (isOutdated()) return badge('out of date', 'bad');
  if (heldSince()) return badge('held');
  return row('status')?.groupsProblem ? badge('incomplete', 'warn') : row('console') && badge('live', 'good');
}

function bar() {
  return h('header.bar',
    h('button.skip', { onclick: focusMain }, 'Skip to the content'),
    h('span.brand', h('img', { src: 'assets/icon.svg', alt: '' }), 'vivarium'),
    h('nav', { 'aria-label': 'Views' }, offered().map(section =>
      h('a', { href: home(section), 'aria-current': section === current.section && 'page' }, section.title))),
    h('span.mode',
      row('console') && !offers('writes') && !offers('faults') && badge('read-only'),
      freshness(),
      themeButton));
}

function draw() {
  if (row('console') && !offers(current.section.needs)) location.replace(home(offered()[0]));
  const status = row('status');
  const ready = connection.current && (status || current.section.needs !== 'kafka');
  const outdated = current.section.needs === 'kafka' ? isOutdated() : connection.problem;
  noteChanges();
  render(document.getElementById('app'), [
    bar(),
    h('main', { tabindex: -1 },
      h('div.alerts', { role: 'alert' },
        connection.problem && notice([connection.problem, ' Trying again.'], 'bad'),
        status?.problem && notice(`The brokers do not respond, so their figures are the last ones known: ${status.problem}`, 'bad'),
        !status?.problem && status?.groupsProblem && ['Topics', 'Groups'].includes(current.section.title)
          && notice(`Some groups cannot be read now: ${status.groupsProblem}`)),
      ready ? h('div.view', { key: current.key, class: outdated && 'outdated' }, current.draw()) : loading()),
    heldNote(),
  ]);
  holdForTouch();
}

function onKey(event) {
  if (event.repeat && event.key === 'Enter' && !event.target.matches('textarea')) event.preventDefault(); // a held key presses once
  if (event.ctrlKey || event.metaKey || event.altKey || event.target.matches('input, textarea, select')) return;
  const section = offered()[event.key - 1];
  const filter = event.key === '/' && document.querySelector('input[type=search]');
  if (section) location.hash = home(section);
  if (filter) filter.focus();
  if (section || filter) event.preventDefault();
}

function start() {
  drawWith(draw);
  addEventListener('hashchange', navigate);
  addEventListener('keydown', onKey);
  holdWhileAiming();
  navigate();
}

// The address bar hides a password, but a copy of the address or of any link has it. The browser remembers the login.
function hasLogin() {
  const { username, password } = new URL(document.baseURI);
  return Boolean(username || password);
}

if (hasLogin()) location.replace(location.origin + location.pathname + location.search + location.hash);
if (!hasLogin()) start(); // with a fragment, Firefox changes the address without loading the page again
