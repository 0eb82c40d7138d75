// Tables that sort, filter and page. Only one page is in the document, however many rows there are.

import { h, redraw } from './dom.js';
import { byText, count } from './format.js';
import { empty } from './widgets.js';

export class Table {
  #page = 0;
  #filter = '';
  #sorted;

  /**
   * A column has a title, cell(item), and may have order(a, b) and classes: 'number', 'wide' if a narrow window leaves it out, and 'medium' if only a phone does.
   * The first column's order is the default, and breaks ties; it ascends unless the column has descends.
   * text(item) is what the filter looks at; below(item) gives further rows; none is the text for an empty table, or returns it.
   * pageRows is the length of a page.
   */
  constructor({ columns, key, text = key, below = () => [], none, pageRows = 50 }) {
    Object.assign(this, { columns, key, text, below, none, pageRows });
    this.#sorted = columns[0];
  }

  filterBox(label) {
    const oninput = event => {
      this.#filter = event.target.value.trim().toLowerCase();
      this.#turnTo(0);
    };
    return h('input.filter', { type: 'search', placeholder: label, 'aria-label': label, value: this.#filter, oninput });
  }

  #found(items) {
    const found = items.filter(item => !this.#filter || this.text(item).toLowerCase().includes(this.#filter));
    found.sort((a, b) => this.#sorted.order?.(a, b) || this.columns[0].order?.(a, b) || 0);
    if (found.length > 0) this.#page = Math.min(this.#page, Math.ceil(found.length / this.pageRows) - 1);
    return found;
  }

  draw(items) {
    const found = this.#found(items);
    if (found.length === 0) return empty(items.length ? 'Nothing matches the filter.' : this.#noneText());
    const first = this.#page * this.pageRows;
    const bodies = found.slice(first, first + this.pageRows).map(item =>
      h('tbody', { key: this.key(item) }, this.row(this.columns.map(column => column.cell(item))), this.below(item)));
    return [
      h('div.scroll', h('table', h('thead', h('tr', this.columns.map(column => this.#head(column)))), bodies)),
      found.length > this.pageRows && pager(first, bodies.length, found.length, step => this.#turnTo(this.#page + step)),
    ];
  }

  row(cells, attributes = {}) {
    return h('tr', attributes, this.columns.map((column, i) => h('td', { class: column.classes }, [cells[i]])));
  }

  #noneText() {
    return typeof this.none === 'function' ? this.none() : this.none;
  }

  #turnTo(page) {
    this.#page = page;
    redraw();
  }

  #head(column) {
    const onclick = () => {
      this.#sorted = column;
      this.#turnTo(0);
    };
    const direction = column === this.columns[0] && !column.descends ? 'ascending' : 'descending';
    return h('th', { scope: 'col', class: column.classes, 'aria-sort': column.order && column === this.#sorted && direction },
      column.order ? h('button', { onclick }, column.title) : column.title);
  }
}

/** The footer of a page that shows some rows, from the index first on. turn gets -1 or 1. */
export function pager(first, shown, total, turn) {
  const last = first + shown;
  const button = (text, step, atEnd) => h('button', { 'aria-disabled': String(atEnd), onclick: () => atEnd || turn(step) }, text);
  return h('footer', h('span', `${count(first + 1)}–${count(last)} of ${count(total)}`),
    button('Previous', -1, first === 0), button('Next', 1, last === total));
}

/** A column with one field of text. */
export const textColumn = (title, name, classes) =>
  ({ title, classes, cell: item => h('span.name', item[name] || '–'), order: (a, b) => byText(a[name] ?? '', b[name] ?? '') });

/** The order that puts the greatest first. */
export const most = value => (a, b) => Number(value(b) ?? 0) - Number(value(a) ?? 0);
