// Sets up CodeMirror.  It is large, so only text-editor.js imports this file, when an editor opens.
import { lineEnding } from "../drafts.js";
import * as cm from "../vendor/codemirror.js";

const LANGUAGES = { json: cm.json, yaml: cm.yaml };
const tint = (percent) => `color-mix(in srgb, var(--accent) ${percent}%, transparent)`;

const COLOURS = cm.HighlightStyle.define([
  { tag: cm.tags.propertyName, color: "var(--accent)" },
  { tag: [cm.tags.string, cm.tags.content], color: "var(--good)" },
  { tag: [cm.tags.number, cm.tags.bool, cm.tags.null, cm.tags.labelName, cm.tags.typeName], color: "var(--warning)" },
  { tag: [cm.tags.comment, cm.tags.meta], color: "var(--faint)" },
]);

const THEME = cm.EditorView.theme({
  "&": { height: "100%", fontSize: "12.5px" },
  "&.cm-focused": { outline: "none" },
  ".cm-scroller": { fontFamily: "var(--mono)", fontVariantLigatures: "none", lineHeight: "1.6", scrollbarWidth: "thin" },
  ".cm-gutters, .cm-panels": { background: "var(--card)", borderColor: "var(--line)", color: "var(--faint)" },
  ".cm-lineNumbers .cm-gutterElement": { padding: "0 8px" },
  ".cm-cursor": { borderColor: "var(--text)" },
  ".cm-selectionBackground": { background: `${tint(25)} !important` },
  ".cm-specialChar": { color: "var(--bad)" },
  ".cm-button, .cm-textfield": { background: "var(--sunken)", border: "1px solid var(--line)", borderRadius: "5px", fontSize: "12px" },
  ".cm-panel button": { color: "var(--text)" },
});

/** Left to itself, Chromium replaces a selection with inline styles, which the content security policy blocks. */
function beforeinput({ inputType, data }, view) {
  if (inputType !== "insertText" || !data || view.composing || view.state.selection.main.empty) return false;
  view.dispatch(view.state.replaceSelection(data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

/** CodeMirror's own Enter deletes blanks, a CR or a byte order mark after the cursor, and indents with spaces for tabs. */
function breakLine(view) {
  const { state } = view;
  const { from } = state.selection.main;
  const [indentation] = state.sliceDoc(state.doc.lineAt(from).from, from).match(/^[ \t]*/);
  view.dispatch(state.replaceSelection(`\n${indentation}`), { userEvent: "input", scrollIntoView: true });
  return true;
}

/**
 * `ending` is what `lineEnding` says about the text.  Pasted lines get that ending.  But with `onOtherEnding`,
 * a text that has no other line break keeps the pasted ones, and that function must replace the editor.
 */
export function createEditor(host, { text, ending, cursor = 0, onChange, onSubmit, onOtherEnding }) {
  const language = new cm.Compartment();
  // In a shadow root, CodeMirror needs no <style> element, which the content security policy forbids.
  const root = host.attachShadow({ mode: "open" });
  const submit = () => {
    onSubmit();
    return true;
  };
  const report = ({ docChanged, state: { doc } }) => docChanged && onChange(doc.sliceString(0, doc.length, ending === "CRLF" ? "\r\n" : "\n"));
  const paste = ({ clipboardData }, { state }) => {
    const { from, to } = state.selection.main;
    const [head, tail] = [state.sliceDoc(0, from) + clipboardData.getData("text/plain"), state.sliceDoc(to)];
    const other = lineEnding(head + tail);
    if (!onOtherEnding || other === ending || /[\r\n]/.test(state.sliceDoc(0, from) + tail) || !/[\r\n]/.test(head)) return false;
    onOtherEnding({ text: head + tail, ending: other, cursor: (other === "CRLF" ? head.replaceAll("\r", "") : head).length });
    return true;
  };
  const view = new cm.EditorView({
    doc: text,
    selection: { anchor: cursor },
    root,
    parent: root,
    extensions: [
      // By default, all endings become the same.  With this, each CR stays as a visible character.
      ending === "Mixed" ? cm.EditorState.lineSeparator.of("\n") : [],
      language.of([]),
      [THEME, cm.syntaxHighlighting(COLOURS), cm.highlightSpecialChars(), cm.EditorView.lineWrapping],
      [cm.lineNumbers(), cm.history(), cm.drawSelection(), cm.bracketMatching()],
      cm.keymap.of([{ key: "Mod-Enter", run: submit }, { key: "Mod-s", run: submit }, { key: "Enter", run: breakLine, shift: breakLine }]),
      cm.keymap.of([...cm.searchKeymap, ...cm.defaultKeymap, ...cm.historyKeymap]),
      cm.EditorView.contentAttributes.of({ "aria-label": "New value" }),
      cm.EditorView.domEventHandlers({ beforeinput, paste }),
      cm.EditorView.updateListener.of(report),
    ],
  });
  return {
    view,
    setLanguage: (name) => view.dispatch({ effects: language.reconfigure(LANGUAGES[name]?.() ?? []) }),
    replace: (insert) => view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert }, userEvent: "format" }),
  };
}
