// Keys, values and znodes' data: text, JSON set out, or a hex dump. A blob has text or hex, and null is not the same as empty.

import { h } from './dom.js';
import { size } from './format.js';

const jsonMax = 200_000; // characters; longer JSON stays as it is
const dumpMax = 64 * 1024; // bytes
const depthMax = 40;

function absent(blob) {
  if (!blob) return h('i.muted', 'null');
  return blob.size === 0 && h('i.muted', 'empty');
}

export function inline(blob) {
  return absent(blob) || [blob.hex ? [h('i.muted', 'hex '), blob.hex] : blob.text, blob.clipped && '…'];
}

export function block(blob) {
  return absent(blob) || [
    blob.hex ? h('pre.dump', dump(blob.hex)) : h('pre', isJSON(blob.text) ? setOut(blob.text) : blob.text),
    (blob.clipped || (blob.hex && blob.size > dumpMax)) && h('p.muted', `This is the beginning of ${size(blob.size)}.`),
  ];
}

function isJSON(text) {
  try {
    return text.length <= jsonMax && JSON.parse(text) instanceof Object;
  } catch {
    return false;
  }
}

// Only the blanks between tokens change. Printing the parsed value would round large numbers, reorder keys and drop repeated ones.
function setOut(json) {
  const tokens = json.match(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:]+/g);
  const newline = depth => `\n${'  '.repeat(Math.min(depth, depthMax))}`;
  let depth = 0;
  return tokens.map((token, i) => {
    if (token === '{' || token === '[') return token + newline(++depth);
    if (token === '}' || token === ']') return newline(--depth) + token;
    if (token === ',') return token + newline(depth);
    if (token === ':') return ': ';
    if (tokens[i + 1] === ':') return token;
    return h(token.startsWith('"') ? 'span.string' : 'span.literal', token);
  });
}

function dump(hex) {
  return hex.slice(0, 2 * dumpMax).match(/.{1,32}/g).map((line, i) => {
    const pairs = line.match(/../g);
    const text = String.fromCharCode(...pairs.map(pair => parseInt(pair, 16))).replace(/[^ -~]/g, '.');
    return `${(16 * i).toString(16).padStart(4, '0')}  ${pairs.join(' ').padEnd(47)}  ${text}`;
  }).join('\n');
}
