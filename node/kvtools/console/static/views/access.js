// Users, roles, and what each role may do.
import { useCall } from "../api.js";
import { label } from "../format.js";
import { Card, Table } from "../parts/controls.js";
import { Empty, Notice, Result } from "../parts/states.js";
import { html } from "../preact.js";

const ACCESS = { READ: "read", WRITE: "write", READWRITE: "read, write" };
const NONE = html`<span class="faint">None</span>`;

function Permission({ access, shape, ...range }) {
  const [key, end] = [range.first, range.end].map((each) => html`<code>${label(each)}</code>`);
  const keys = {
    all: "all keys",
    key: html`the key ${key}`,
    prefix: html`the prefix ${key}`,
    from: html`from ${key} on`,
    range: html`from ${key} to before ${end}`,
  };
  return html`<div class="permission"><span class="badge accent">${ACCESS[access]}</span> ${keys[shape]}</div>`;
}

const Users = ({ users }) => html`
  <${Table} columns=${["Name", "Roles"]}>
    ${users.map(({ name, roles }) => html`
      <tr>
        <td class="wraps"><b>${name}</b></td>
        <td><span class="tools">${roles.length ? roles.map((role) => html`<span class="badge">${role}</span>`) : NONE}</span></td>
      </tr>`)}
  <//>`;

const Roles = ({ roles }) => html`
  <${Table} columns=${["Name", "Permissions"]}>
    ${roles.map(({ name, permissions }) => html`
      <tr>
        <td class="wraps"><b>${name}</b></td>
        <td class="wraps">
          ${name === "root" ? "Everything" : permissions.length ? permissions.map((each) => html`<${Permission} ...${each} />`) : NONE}
        </td>
      </tr>`)}
  <//>`;

export function Access() {
  const call = useCall("access", {}, { keeps: true, everyMs: 2000 });
  const body = ({ is_enabled, is_own, users, roles }) => html`
    ${!is_enabled && html`<${Notice} level="warning">Authentication is off, so every client may do everything.<//>`}
    ${is_own && html`<${Notice}>These are your own roles. Only a user with the role root sees the others.<//>`}
    <div class="halves">
      <${Card} title="Users">
        ${users.length
          ? html`<${Users} users=${users} />`
          : html`<${Empty} icon="users" title="No users">Add one with <code>kvctl user add NAME</code>.<//>`}
      <//>
      <${Card} title="Roles">
        ${roles.length
          ? html`<${Roles} roles=${roles} />`
          : html`<${Empty} icon="locks" title="No roles">Add one with <code>kvctl role add NAME</code>.<//>`}
      <//>
    </div>`;
  return html`<${Result} call=${call}>${body}<//>`;
}
