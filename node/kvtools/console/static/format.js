// Text for keys and numbers, and the page's addresses.  A key is a string with one character for each byte.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^\x20-\x7e]|(?<=^|\/) | (?=\/|$)/g;
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Z}]/u;

export const toBytes = (key) => Uint8Array.from(key, (character) => character.charCodeAt(0));
export const hex = (character) => character.charCodeAt(0).toString(16).padStart(2, "0");

/** Returns a key as text.  Bytes that are invisible or not UTF-8 are written as \xNN, as is a space at either end of a name. */
export function label(key) {
  return key.replace(/\\(?=x[0-9a-f]{2})/gi, "\\x5c").replace(SEQUENCE, (sequence) => {
    try {
      const character = decoder.decode(toBytes(sequence));
      if (!INVISIBLE.test(character)) return character;
    } catch {
      // It is not UTF-8.
    }
    return [...sequence].map((byte) => `\\x${hex(byte)}`).join("");
  });
}

export const utf8 = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

/** The reverse of `label`. */
export function toKey(text) {
  return utf8(text).replace(/\\x([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16)));
}

/** Returns the folders that contain a key, from the top. */
export const foldersOf = (key) => [...key.matchAll(/\//g)].map((slash) => key.slice(0, slash.index + 1));

export const link = (view, key = "") => `#${view}:${key.replace(/[^\w/.~-]/g, (byte) => `%${hex(byte)}`)}`;

export function parseLink(hash) {
  const [, view, rest] = hash.match(/^#?(\w*):?(.*)$/s);
  return { view, key: rest.replace(/%([0-9a-f]{2})/gi, (_, digits) => String.fromCharCode(parseInt(digits, 16))) };
}

/** Adds to a revision.  From 2^53 on, revisions are decimal text, because numbers would be rounded. */
export function plus(revision, count) {
  const sum = BigInt(revision) + BigInt(count);
  return sum > Number.MAX_SAFE_INTEGER ? String(sum) : Number(sum);
}

export const number = (value) => (typeof value === "string" ? BigInt(value) : Math.round(value)).toLocaleString("en-US");
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const rounded = (value) => (value >= 10 ? number(value) : String(Number(value.toPrecision(2))));
export const clock = (seconds) => new Date(seconds * 1000).toLocaleTimeString("en-GB");
/** Local time like 2026-12-24 14:02:07, which `kvctl get --at` accepts. */
export const dateAndClock = (seconds) => new Date(seconds * 1000).toLocaleString("sv-SE");

/** In decimal units, like kvctl and the Load page. */
export function size(bytes) {
  const power = Math.min(Math.floor(Math.log10(Math.max(bytes, 1)) / 3), 4);
  return `${rounded(bytes / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

export function duration(seconds) {
  const units = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
  const first = units.findIndex(([, length]) => seconds >= length || length === 1);
  const [[name, length], next] = units.slice(first);
  const rest = next && Math.floor((seconds % length) / next[1]);
  return `${number(Math.floor(seconds / length))} ${name}${rest ? ` ${rest} ${next[0]}` : ""}`;
}
