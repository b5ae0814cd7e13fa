// A key's value at one revision, in the form that the user chooses.
import { ask, useCall } from "../api.js";
import { asText } from "../drafts.js";
import { label, toBytes } from "../format.js";
import { Code } from "../parts/code.js";
import { Checkbox, Choice } from "../parts/controls.js";
import { Empty, Notice, Result } from "../parts/states.js";
import { html, useState } from "../preact.js";

const FORMS = { yaml: "YAML", json: "JSON", text: "Text", hex: "Hex" };

export function download(fileName, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: fileName }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export const SecretNotice = ({ reveals, onReveal }) => html`
  <${Notice} level="warning" action=${html`<button onClick=${() => onReveal(!reveals)}>${reveals ? "Mask" : "Reveal"}</button>`}>
    This is a Kubernetes Secret. Its data is ${reveals ? "visible" : "masked"}.
  <//>`;

export function Value({ name, revision, reveals, onReveal }) {
  const [view, setView] = useState({});
  const [failure, setFailure] = useState("");
  const call = useCall("value", { key: name, revision, reveals, ...view }, { keeps: true });
  const set = (option) => (chosen) => setView({ ...view, [option]: chosen });
  const [copied, setCopied] = useState(0);
  // Both buttons take the stored bytes, whatever form is shown.
  const withBytes = (use) => async () => {
    try {
      const { base64, is_masked } = await ask("raw", { key: name, revision, reveals });
      if (is_masked) throw new Error("This is a Kubernetes Secret. Reveal it first.");
      await use(atob(base64));
      setFailure("");
    } catch (error) {
      setFailure(error.message);
    }
  };
  const save = withBytes((bytes) => download(label(name.split("/").at(-1)) || "value", [toBytes(bytes)]));
  const copy = withBytes(async (bytes) => {
    const content = asText(bytes);
    if (!content) throw new Error("This value is not text. Download it instead.");
    await navigator.clipboard.writeText(content.text);
    setCopied(revision);
  });

  const body = (value) => html`
    <div class="tools bar">
      <${Choice} title="Form" options=${Object.fromEntries(value.forms.map((form) => [form, FORMS[form]]))}
        value=${value.form} onChange=${set("form")} />
      ${value.kind && html`<span class="badge accent">${value.kind}</span>`}
      ${value.has_managed_fields && html`
        <${Checkbox} isChecked=${!!view.has_managed_fields} onChange=${set("has_managed_fields")}>Managed fields<//>`}
      ${!value.is_masked && html`
        <span class="tools last">
          ${navigator.clipboard && value.forms.includes("text") && html`
            <button onClick=${copy} onBlur=${() => setCopied(0)}>${copied === revision ? "Copied" : "Copy value"}</button>`}
          <button onClick=${save}>Download</button>
        </span>`}
    </div>
    ${failure && html`<${Notice} level="bad">${failure}<//>`}
    ${value.is_secret && html`<${SecretNotice} reveals=${reveals} onReveal=${onReveal} />`}
    ${value.encrypted_with && html`
      <${Notice}>The Kubernetes API server has encrypted this value with ${value.encrypted_with}.<//>`}
    ${value.is_cut && html`
      <${Notice} action=${html`<button onClick=${() => set("is_whole")(true)}>Show all</button>`}>
        This is only the start of a long value.
      <//>`}
    ${value.text
      ? html`<${Code} text=${value.text} form=${value.form} />`
      : html`<${Empty} icon="value" title="The value is empty" />`}`;
  // The last answer stays until the next one comes, which may be never.  Masking must not wait for that.
  const isOutdated = !reveals && call.data?.is_secret && !call.data.is_masked;
  return html`<${Result} call=${isOutdated ? { ...call, data: undefined } : call}>${body}<//>`;
}
