// A queue's depth and rates, from the counts that its page has been sent.

import { h } from './dom.js';
import { plot } from './plot.js';

const keptMillis = 15 * 60_000;
/** A rate is the mean over so many counts, which come about once a second. */
const rateCounts = 3;

const series = (label, name, tone) => ({ label, tone, value: point => point[name] ?? 0 });
const depths = [series('Blocked', 'blocked', 'muted'), series('Retrying', 'retrying', 'warn'), series('Running', 'locked', 'good'), series('Ready', 'ready', 'plain')];
const rates = [series('Dropped', 'dropped', 'bad'), series('Failed', 'failed', 'warn'), series('Handled', 'handled', 'good')];

export class QueueHistory {
  #counts = [];

  /** Notes the counts of a moment, unless they are known or incomplete. */
  add(at, queue) {
    if (queue.problem || at === this.#counts.at(-1)?.at) return;
    const recent = this.#counts.filter(point => point.at < at && point.at > at - keptMillis);
    this.#counts = [...recent, { ...queue, at }];
  }

  draw() {
    return h('div.plots', plot('Depth', this.#counts, depths), plot('Per second', this.#rates(), rates));
  }

  #rates() {
    return this.#counts.slice(1).map((after, i) => {
      const before = this.#counts[Math.max(i + 1 - rateCounts, 0)];
      // A total falls when a partition's leader begins to count anew.
      const perSecond = name => 1000 * Math.max((after[name] ?? 0) - (before[name] ?? 0), 0) / (after.at - before.at);
      return { at: after.at, handled: perSecond('handled'), failed: perSecond('failed'), dropped: perSecond('dropped') };
    });
  }
}
