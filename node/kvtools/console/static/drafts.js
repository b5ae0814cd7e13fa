// Values that are being edited, as text or as hex digits.  Bytes are strings with one character for each.
import { hex, toBytes, utf8 } from "./format.js";

// CodeMirror uses U+FFFF for its own line breaks.
const BINARY = /[\x00-\x08\x0b\x0c\x0e-\x1a\x1c-\x1f\uffff]/;

/** Unsaved drafts by `draftId`.  They may be secret, so they are kept only in memory. */
export const drafts = new Map();
export const draftId = (name, isNew) => `${isNew ? "in" : "of"} ${name}`;
addEventListener("beforeunload", (event) => drafts.size && event.preventDefault());

export function lineEnding(text) {
  if (!text.includes("\r")) return "LF";
  return /\r(?!\n)|(?<!\r)\n/.test(text) ? "Mixed" : "CRLF";
}

/** Returns null for bytes that are not text. */
export function asText(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(toBytes(bytes));
    return BINARY.test(text) ? null : { text, isHex: false, ending: lineEnding(text) };
  } catch {
    return null;
  }
}

export function asHex(bytes) {
  const text = bytes.replace(/[^]/g, (byte, index) => hex(byte) + (index % 16 === 15 ? "\n" : " "));
  return { text, isHex: true, ending: "LF" };
}

/** Returns the same bytes in the other form, or throws the reason why they have none. */
export function converted({ text, isHex }) {
  if (!isHex) {
    if (/\p{Cs}/u.test(text)) throw new Error("The value is not valid Unicode.");
    return asHex(utf8(text));
  }
  if (text.replace(/[0-9a-f]{2}/gi, "").trim()) throw new Error("The value must be pairs of hexadecimal digits.");
  const other = asText(text.replace(/\s/g, "").replace(/../g, (digits) => String.fromCharCode(parseInt(digits, 16))));
  if (!other) throw new Error("These bytes are not text, so they can only be edited as hex.");
  return other;
}

/** Guesses from the key's name or the start of the text, so that a broken value is recognized too. */
export function guessLanguage(key, text) {
  if (/\.ya?ml$/i.test(key)) return "yaml";
  if (/\.json$/i.test(key) || /^\s*(\{\s*["}]|\[\s*[-\d"[\]{])/.test(text)) return "json";
  return /^\ufeff?(#.*\r?\n|\r?\n)*(---(?=\s)|- |[\w.-]+:(?=\s)).*\r?\n/.test(text.slice(0, 4096)) ? "yaml" : "plain";
}
