// Shows a value with colours, and the difference between two values.
import { html, useMemo } from "../preact.js";
import { Notice } from "./states.js";

// Longer values would need so many elements that the page stalls.
const COLOURED_CHARACTERS = 60_000;

const PATTERNS = {
  json: /(?<name>"(?:[^"\\\n]|\\.)*"(?=:))|(?<string>"(?:[^"\\\n]|\\.)*")|(?<constant>[\w.+-]+)/g,
  yaml: /(?<name>(?=[^\s#-])(?<=^[ -]*)\S+?(?=:(?: |$)))|(?<=: |^ *- )(?:(?<constant>(?:-?[\d.]+|true|false|null)$)|(?<string>.+))/gm,
  hex: /(?<faint>^\w{8})/gm,
};

function coloured(text, form) {
  if (!PATTERNS[form] || text.length > COLOURED_CHARACTERS) return text;
  const parts = [];
  let end = 0;
  for (const match of text.matchAll(PATTERNS[form])) {
    const kind = Object.keys(match.groups).find((name) => match.groups[name]);
    parts.push(text.slice(end, match.index), html`<span class=${kind}>${match[0]}</span>`);
    end = match.index + match[0].length;
  }
  return [...parts, text.slice(end)];
}

export function Code({ text, form }) {
  return useMemo(
    () => html`<pre class="code ${form}" tabindex="0" role="region" aria-label="Value">${coloured(text, form)}</pre>`,
    [text, form],
  );
}

const MARKS = { "\r": "CR", "\ufeff": "BOM", "\xa0": "NBSP", "\u200b": "ZWSP", " ": "SP", "\t": "TAB" };
const INVISIBLE = /([ \t](?=\r?$)|(?![ \t])[\p{Cc}\p{Cf}\p{Z}])/u;
const nameOf = (character) => MARKS[character] ?? `U+${character.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}`;

/** Names the characters that would make two different lines look the same. */
const marked = (text) =>
  text.split(INVISIBLE).map((part, index) => (index % 2 ? html`<span class="mark">${nameOf(part)}</span>` : part));

function Line({ text }) {
  if (text === null) return html`<div class="faint">⋯</div>`;
  return html`<div class=${{ "+": "added", "-": "removed" }[text[0]]}>${text[0]} ${marked(text.slice(1))}</div>`;
}

export function Difference({ lines, is_cut, is_same, is_masked }) {
  if (!lines.length) {
    const where = is_masked ? "masked data" : "formatting or managed fields";
    return html`<${Notice}>${is_same ? "The values are the same." : `The values differ only in ${where}.`}<//>`;
  }
  return html`
    <pre class="code difference" tabindex="0" role="region" aria-label="Difference">
      ${lines.map((text) => html`<${Line} text=${text} />`)}
    </pre>
    ${is_cut && html`<${Notice}>The difference is too long to show in full.<//>`}`;
}
