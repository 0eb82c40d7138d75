// Tables that sort, filter and page. Only one page is in the document, however many rows there are.

import { h, redraw } from './dom.js';
import { byText, count } from './format.js';
import { empty } from './widgets.js';

const pageRows = 50;

export class Table {
  #page = 0;
  #filter = '';
  #sorted;

  /**
   * A column has a title, cell(item), and may have order(a, b) and classes: 'number', 'wide' if a narrow window leaves it out, and 'medium' if only a phone does.
   * The first column's order is the default, and breaks ties; it ascends unless the column has descends.
   * text(item) is what the filter looks at; below(item) gives further rows; none is the text for an empty table, or returns it.
   */
  constructor({ columns, key, text = key, below = () => [], none }) {
    Object.assign(this, { columns, key, text, below, none });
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
    if (found.length > 0) this.#page = Math.min(this.#page, Math.ceil(found.length / pageRows) - 1);
    return found;
  }

  /** The items on the current page. */
  visible(items) {
    return this.#found(items).slice(this.#page * pageRows, (this.#page + 1) * pageRows);
  }

  draw(items) {
    const found = this.#found(items);
    if (found.length === 0) return empty(items.length ? 'Nothing matches the filter.' : this.#noneText());
    const first = this.#page * pageRows;
    const bodies = found.slice(first, first + pageRows).map(item =>
      h('tbody', { key: this.key(item) }, this.row(this.columns.map(column => column.cell(item))), this.below(item)));
    return [
      h('div.scroll', h('table', h('thead', h('tr', this.columns.map(column => this.#head(column)))), bodies)),
      found.length > pageRows && this.#pager(first, found.length),
    ];
  }

  row(cells, attributes = {}) {
    return h('tr', attributes, this.columns.map((column, i) => h('td', { class: column.classes }, [cells[i]])));
  }

  #noneText() {
    return typeof this.none === 'function' ? this.none() : this.none;
  }

  #turnTo(page) {
    this.#page = Math.max(page, 0);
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

  #pager(first, total) {
    const last = Math.min(first + pageRows, total);
    const button = (text, step, atEnd) => h('button', { 'aria-disabled': String(atEnd), onclick: () => this.#turnTo(this.#page + step) }, text);
    return h('footer', h('span', `${count(first + 1)}–${count(last)} of ${count(total)}`),
      button('Previous', -1, first === 0), button('Next', 1, last === total));
  }
}

/** A column with one field of text. */
export const textColumn = (title, name, classes) =>
  ({ title, classes, cell: item => h('span.name', item[name] || '–'), order: (a, b) => byText(a[name] ?? '', b[name] ?? '') });

/** The order that puts the greatest first. */
export const most = value => (a, b) => Number(value(b) ?? 0) - Number(value(a) ?? 0);
