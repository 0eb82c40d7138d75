// Brokers and servers as cards, with the buttons for faults.

import { Action } from './action.js';
import { h } from './dom.js';
import { count, plural } from './format.js';
import { all, offers, row } from './store.js';
import { badge } from './widgets.js';

const byID = (a, b) => a.id - b.id;
const pressed = new Map(); // each machine's last button, by its title

// A state is a word and its tone.
function processState({ down, link, problem }) {
  if (down) return ['down', 'bad'];
  if (link === 'cut') return ['cut off', 'bad'];
  return problem && ['unhealthy', 'bad'];
}

function brokerState(broker, status) {
  if (status.problem || broker.problem) return ['silent', 'bad'];
  if (!broker.address) return row(`broker/${broker.id}`) ? ['joining', 'warn'] : ['absent', 'bad'];
  if (broker.inSync < broker.replicas) return ['catching up', 'warn'];
  if (broker.clock) return ['wrong clock', 'warn'];
  return [broker.id === status.controller ? 'controller' : 'up', 'good'];
}

/** The brokers that the cluster knows, and those in the console's process. */
export function brokerList() {
  const status = row('status');
  if (!status) return [];
  const known = new Map([...all('broker').map(({ id }) => ({ id })), ...status.brokers ?? []].map(broker => [broker.id, broker]));
  return [...known.values()].sort(byID).map(broker => {
    const process = row(`broker/${broker.id}`) ?? {};
    return {
      title: `Broker ${broker.id}`,
      process,
      state: processState(process) || brokerState(broker, status),
      summary: `leads ${plural(broker.leads ?? 0, 'partition')}`,
      warnings: process.warnings,
      details: [
        `${count(broker.inSync ?? 0)} of ${plural(broker.replicas ?? 0, 'replica')} in sync`,
        broker.address, broker.rack && `rack ${broker.rack}`, broker.clock, process.problem ?? broker.problem,
      ],
    };
  });
}

export function serverList() {
  return all('server').sort(byID).map(server => ({
    title: server.address ?? `Server ${server.id}`,
    process: server,
    state: processState(server) || [server.role, /leader|follower|observer|standalone/.test(server.role) ? 'good' : 'warn'],
    summary: `zxid ${server.zxid ?? '–'}`,
    details: [server.zxid && plural(server.znodes, 'znode'), server.zxid && plural(server.connections, 'connection'), server.problem],
  }));
}

function faultButtons({ title, process: { kind, id, down, link } }) {
  const last = pressed.get(title);
  function button(text, action, cure) {
    // Only the same button waits for its request. But the second click of a double click may hit the button that has replaced it.
    const request = last?.action === action || last?.request.justPressed ? last.request : new Action();
    const onclick = () => {
      if (request.busy) return;
      pressed.set(title, { action, request });
      request.run('fault', () => ({ kind, id, action }));
    };
    return request.button(text, { class: cure && 'primary', 'aria-label': `${text} ${title}`, onclick });
  }
  const toggle = (text, action) => link && !down && (link === action ? button('Heal', 'heal', true) : button(text, action));
  return [
    h('div.buttons', down ? button('Restart', 'restart', true) : button('Kill', 'kill'), toggle('Cut off', 'cut'), toggle('Slow', 'slow')),
    (last?.request ?? new Action()).draw(),
  ];
}

export function machineCards(list, { detailed = false } = {}) {
  return h('div.machines', list.map(machine => {
    const [state, tone] = machine.state;
    const slow = machine.process.link === 'slow' && !machine.process.down;
    return h('section.machine', { key: machine.title, class: slow ? 'warn' : tone, 'aria-label': machine.title },
      h('header', h('b.name', machine.title), badge(state, tone)),
      h('p', slow && 'slow · ', machine.summary),
      machine.warnings?.map(line => h('p.warning', line)),
      detailed && machine.details.map(line => line && h('p', line)),
      offers('faults') && machine.process.kind && !machine.process.address && faultButtons(machine));
  }));
}
