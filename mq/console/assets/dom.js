// Views describe the page with h, and render changes only what differs, so focus, selection and typed text survive each update.
// A string always becomes a text node: nothing here parses markup.

const svgTags = new Set(['svg', 'polyline', 'polygon', 'path', 'circle']);
const described = new WeakMap(); // node → its key and its last description
const drafts = new WeakMap(); // the attribute `keep` → its node

/**
 * Describes an element: h('a.button', {href}, 'text'). The attributes may be left out; `key` identifies an item of a list.
 * `keep` is an object that owns the element, which then comes back with what was typed into it after it was off the page.
 */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const attributes = children[0]?.constructor === Object && !children[0].tag ? children.shift() : {};
  const { key, keep, ...rest } = attributes;
  rest.class = [...classes, rest.class].filter(Boolean).join(' ') || null;
  return { tag, key, keep, attributes: rest, children };
}

/** Makes the children of root as described. */
export function render(root, children) {
  const focused = document.activeElement;
  patchChildren(root, children);
  if (focused?.isConnected && focused !== document.activeElement) focused.focus({ preventScroll: true }); // its row has moved
}

// Yields [key, child]. A child without a key goes by its place, and one that is left out keeps its place.
function* keyed(children, prefix = '') {
  for (const [i, child] of children.entries()) {
    if (Array.isArray(child)) yield* keyed(child, `${prefix}${i}.`);
    else if (child || child === 0) yield [`${prefix}${child.tag}:${child.key ?? i}`, child];
  }
}

function patchChildren(parent, children) {
  const wanted = new Map(keyed(children));
  const kept = new Map();
  for (const node of [...parent.childNodes]) {
    const key = described.get(node)?.key;
    if (wanted.has(key)) kept.set(key, node);
    else node.remove();
  }
  let place = parent.firstChild;
  for (const [key, child] of wanted) {
    const node = kept.get(key) ?? drafts.get(child.keep) ?? create(child.tag);
    if (child.keep) drafts.set(child.keep, node);
    patch(node, described.get(node)?.child, child);
    described.set(node, { key, child });
    if (node === place) place = place.nextSibling;
    else parent.insertBefore(node, place);
  }
}

function create(tag) {
  if (!tag) return document.createTextNode('');
  return svgTags.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
}

function patch(node, before, after) {
  if (before === after) return;
  if (!after.tag) {
    node.data = after;
    return;
  }
  for (const name of Object.keys({ ...before?.attributes, ...after.attributes })) {
    const value = after.attributes[name];
    if (value === before?.attributes[name]) continue;
    if (name.startsWith('on')) node[name] = value;
    else if (value === false || value == null) node.removeAttribute(name);
    else node.setAttribute(name, value === true ? '' : value);
  }
  if ('checked' in after.attributes) node.checked = after.attributes.checked; // a box that was clicked ignores its attribute
  patchChildren(node, after.children);
}

let draw;
let due = false;

/** Sets the function that draws the page. */
export function drawWith(fn) {
  draw = fn;
}

/** Has the page drawn, once for all changes until the next frame. */
export function redraw() {
  if (due) return;
  due = true;
  requestAnimationFrame(() => {
    due = false;
    draw();
  });
}
