// Saves a folder as a file.  Nothing is downloaded until the file is whole.
import { useCall } from "../api.js";
import { counted, label, number } from "../format.js";
import { Choice, Dialog } from "../parts/controls.js";
import { Failure, Notice, Progress } from "../parts/states.js";
import { html, useLayoutEffect, useState } from "../preact.js";
import { download } from "./value.js";

// The browser can move blobs to its disk, unlike strings.
const withPart = (before, { text, ...progress }) => ({ ...progress, parts: [...(before?.parts ?? []), new Blob([text])] });

export function ExportDialog({ name, onClose }) {
  const [format, setFormat] = useState("json");
  const [started, setStarted] = useState(null);
  const [result, setResult] = useState("");
  const call = useCall("export", started && { key: name, is_yaml: started === "yaml" }, { reduce: withPart });
  const isDone = !!call.data && !call.isRunning && !call.isStopped && !call.error;
  useLayoutEffect(() => {
    if (!isDone) return;
    const { parts, scanned, leased, revision } = call.data;
    download(`${label(name).split("/").filter(Boolean).join("-") || "keys"}-${revision}.${started}`, parts);
    setResult(`Exported ${counted(scanned, "key")} at revision ${number(revision)}.${leased ? ` Left out ${number(leased)} with a lease.` : ""}`);
    setStarted(null);
  }, [isDone]);
  const start = () => {
    setResult("");
    setStarted(format);
    call.again();
  };
  return html`
    <${Dialog} title=${name ? "Export folder" : "Export all keys"} onClose=${onClose}>
      ${name && html`<p class="mono">${label(name)}</p>`}
      <p>The file has the keys at one revision, for <code>kvctl import</code>.</p>
      <p><b>Secrets are not masked in it.</b> It leaves out keys with a lease, such as locks.</p>
      <${Progress} call=${call} />
      <${Failure} call=${call} />
      ${result && html`<${Notice} level="good">${result}<//>`}
      <div class="tools">
        <${Choice} title="Format" options=${{ json: "JSON", yaml: "YAML" }} value=${format} onChange=${setFormat} />
        <button class="last" onClick=${onClose}>Close</button>
        <button class="primary" disabled=${call.isRunning} onClick=${start}>Export</button>
      </div>
    <//>`;
}
