// Numbers, sizes and times as text. 64-bit numbers arrive as strings, and -1 is "not known".

const grouped = new Intl.NumberFormat('en');
const pad = (n, width = 2) => String(n).padStart(width, '0');

export const byText = new Intl.Collator('en', { numeric: true }).compare;
export const count = n => (/^\d+$/.test(n) ? grouped.format(BigInt(n)) : '–');
export const offset = n => (n >= 0 ? n : '–');
export const plural = (n, noun) => `${count(n)} ${noun}${Number(n) === 1 ? '' : 's'}`;
export const rate = (n = 0) => (n > 0 && n < 1 ? n.toFixed(1) : count(Math.round(n)));

export function size(bytes) {
  if (bytes < 0) return '–';
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${units[power]}`;
}

const inTwoUnits = (n, perLarge, large, small) => `${count(Math.floor(n / perLarge))} ${large}${n % perLarge ? ` ${n % perLarge} ${small}` : ''}`;

/** A duration in one or two units, rounded down. */
export function age(millis) {
  const seconds = Math.floor(millis / 1000);
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (!millis) return '–';
  if (minutes < 2) return `${seconds} s`;
  if (minutes < 5) return inTwoUnits(seconds, 60, 'min', 's');
  if (hours < 2) return `${minutes} min`;
  return hours < 48 ? inTwoUnits(minutes, 60, 'h', 'min') : inTwoUnits(hours, 24, 'days', 'h');
}

const durationUnits = [[86_400_000, 'day'], [3_600_000, 'hour'], [60_000, 'minute'], [1000, 'second'], [1, 'millisecond']];

/** A setting's value, and what it means if its name has a unit. */
export function settingValue(name, value) {
  const unit = name.match(/[._](ms|bytes)\b/)?.[1];
  if (value.trim() === '') return 'an empty value';
  if (!unit || !/^\s*[+-]?\d+\s*$/.test(value)) return value;
  const n = Number(value);
  if (n < 0 && name.startsWith('retention.')) return `${value} (no limit)`;
  if (n < 0) return value;
  if (unit === 'bytes') return `${value} (${size(n)})`;
  const [millis, noun] = durationUnits.find(([least]) => n >= least) ?? durationUnits.at(-1);
  const amount = grouped.format(Math.round(10 * n / millis) / 10);
  return `${value} (${amount} ${noun}${amount === '1' ? '' : 's'})`;
}

export const clock = date => [date.getHours(), date.getMinutes(), date.getSeconds()].map(n => pad(n)).join(':');

const dayOf = date => `${date.getFullYear()}-${pad(date.getMonth() + 1)}-${pad(date.getDate())}`;
const zones = new Intl.DateTimeFormat('en', { timeZoneName: 'shortOffset' });

/** Local time with its zone, for a schedule's tick. The schedule may have another zone than the viewer. */
export function zonedTime(millis) {
  const date = new Date(Number(millis));
  if (Number.isNaN(date.getTime())) return String(millis);
  return `${dayOf(date)} ${clock(date)} ${zones.formatToParts(date).find(part => part.type === 'timeZoneName').value}`;
}

/** Local time. With brief, today's date is left out. */
export function time(millis, brief = false) {
  const date = new Date(Number(millis));
  if (millis <= 0 || Number.isNaN(date.getTime())) return String(millis);
  const exact = `${clock(date)}.${pad(date.getMilliseconds(), 3)}`;
  return brief && date.toDateString() === new Date().toDateString() ? exact : `${dayOf(date)} ${exact}`;
}
