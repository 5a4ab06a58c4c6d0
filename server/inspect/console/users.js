// The page Users: users, their roles, and what the roles permit.

import { call } from "./api.js";
import { fromBase64, fromText, prefixEnd, toBase64 } from "./bytes.js";
import { attempt, confirm, Dialog, Failure, Form, Heading, mayWrite, say, Table } from "./parts.js";
import { useLive } from "./state.js";
import { Bytes, Lines } from "./text.js";
import { html, useState } from "./vendor/preact.js";

const PERMITS = { READ: "read", WRITE: "write", READWRITE: "read and write" };

async function load(signal) {
  const [{ enabled = false }, { users = [] }, { roles = [] }] = await Promise.all(
    ["/v3/auth/status", "/v3/auth/user/list", "/v3/auth/role/list"].map((path) => call(path, {}, signal)));
  return {
    enabled,
    users: await Promise.all(users.map(async (name) => ({ name, ...(await call("/v3/auth/user/get", { name }, signal)) }))),
    roles: await Promise.all(roles.map(async (role) => ({ role, ...(await call("/v3/auth/role/get", { role }, signal)) }))),
  };
}

/** Describes the keys of a permission. */
function Keys({ permission }) {
  const [key, end] = [fromBase64(permission.key), fromBase64(permission.range_end)];
  const shown = html`<span class="key"><${Bytes} bytes=${key} /></span>`;
  if (!end) return shown;
  if (end === "\0" && key.replace("\0", "") === "") return "all keys";
  if (end === prefixEnd(key)) return html`prefix ${shown}`;
  return html`from ${shown} up to but not including <span class="key"><${Bytes} bytes=${end} /></span>`;
}

/** The forms of this page: title, button, fields and call. */
const FORMS = {
  addUser: () => ({
    title: "Add user", action: "Add user", path: "/v3/auth/user/add",
    fields: html`<${Field} name="name" label="Name" /><${Field} name="password" label="Password" type="password" />`,
  }),
  password: ({ name }) => ({
    title: `Change password for ${name}`, action: "Change password", path: "/v3/auth/user/changepw", fixed: { name },
    fields: html`<${Field} name="password" label="New password" type="password" />`,
  }),
  grantRole: ({ name, known }) => ({
    title: `Grant role to ${name}`, action: "Grant role", path: "/v3/auth/user/grant", fixed: { user: name },
    fields: html`<label class="field">Role<select name="role">${known.map((role) => html`<option>${role}</option>`)}</select></label>`,
  }),
  addRole: () => ({ title: "Add role", action: "Add role", path: "/v3/auth/role/add", fields: html`<${Field} name="name" label="Name" />` }),
  permit: ({ role }) => ({
    title: `Add permission to ${role}`, action: "Add permission", path: "/v3/auth/role/grant",
    request: ({ permType, range, key: text }) => {
      const key = fromText(text);
      const end = range === "prefix" ? toBase64(prefixEnd(key)) : undefined;
      return { name: role, perm: { permType, key: toBase64(key || "\0"), range_end: end } };
    },
    fields: html`
      <label class="field">Access<select name="permType">${Object.entries(PERMITS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}</select></label>
      <label class="field">Scope<select name="range"><option value="prefix">prefix</option><option value="one">single key</option></select></label>
      <${Field} name="key" label="Prefix or key" required=${false} />`,
  }),
};

const Field = ({ name, label, type = "text", required = true }) => html`
  <label class="field wide">${label}<input name=${name} type=${type} required=${required} autocomplete="off" spellcheck=${false} /></label>`;

function FormDialog({ form, onDone }) {
  const { title, action, path, fixed, fields, request = (values) => ({ ...values, ...fixed }) } = FORMS[form.kind](form);
  const submit = async (values) => {
    await call(path, request(values));
    say("Done.");
    onDone();
  };
  return html`<${Dialog} title=${title} onClose=${onDone}><${Form} submit=${submit} action=${action} onCancel=${onDone}>${fields}<//><//>`;
}

/** A chip with a button that takes it away. */
const Removable = ({ label, what, remove }) => html`
  <li>${label}${mayWrite && html`<button aria-label=${`Remove ${what}`} title="Remove" onClick=${remove}>×</button>`}</li>`;

const button = (label, onClick) => html`<button onClick=${onClick}>${label}</button>`;

/** `change` makes a call and reloads, `remove` asks before, `open` shows a form. */
const userColumns = ({ change, remove, open, known }) => [
  { name: "User", cell: ({ name }) => html`<b><${Lines} text=${name} /></b>` },
  {
    name: "Roles",
    kind: "wide",
    cell: ({ name, roles = [] }) => html`<ul class="chips">
      ${roles.map((role) => html`
        <${Removable} label=${html`<${Lines} text=${role} />`} what=${`role ${role}`} remove=${() => change("/v3/auth/user/revoke", { name, role })} />`)}
      ${mayWrite && html`<li class="add">${button("Grant role", () => open({ kind: "grantRole", name, known }))}</li>`}
    </ul>`,
  },
  ...(mayWrite ? [{
    name: "",
    cell: ({ name }) => html`
      ${button("Change password", () => open({ kind: "password", name }))}
      ${button("Delete", () => remove(`Delete user ${name}?`, "/v3/auth/user/delete", { name }))}`,
  }] : []),
];

const Permission = ({ role, permission, change }) => html`
  <${Removable} what="permission" label=${html`${PERMITS[permission.permType ?? "READ"]}: <${Keys} permission=${permission} />`}
    remove=${() => change("/v3/auth/role/revoke", { role, key: permission.key, range_end: permission.range_end })} />`;

const roleColumns = ({ change, remove, open }) => [
  { name: "Role", cell: ({ role }) => html`<b><${Lines} text=${role} /></b>` },
  {
    name: "Permissions",
    kind: "wide",
    cell: ({ role, perm = [] }) => (role === "root" ? "full access" : html`<ul class="chips">
      ${perm.map((permission) => html`<${Permission} role=${role} permission=${permission} change=${change} />`)}
      ${mayWrite && html`<li class="add">${button("Add permission", () => open({ kind: "permit", role }))}</li>`}
    </ul>`),
  },
  ...(mayWrite ? [{ name: "", cell: ({ role }) => button("Delete", () => remove(`Delete role ${role}?`, "/v3/auth/role/delete", { role })) }] : []),
];

async function toggle(enabled, change) {
  const text = enabled ? "Any client that can reach the cluster will have full access."
    : "Unauthenticated clients will be rejected. The root user must exist and have the root role.";
  const action = enabled ? "Disable" : "Enable";
  if (await confirm(`${action} authentication?`, text, action)) change(`/v3/auth/${action.toLowerCase()}`, {});
}

export function Users() {
  const { data, error, reload } = useLive(load, []);
  const [form, setForm] = useState(null);
  if (!data) return html`<${Heading} title="Users" /><${Failure} error=${error} />`;
  const change = (path, request) => attempt(async () => {
    await call(path, request);
    say("Done.");
    reload();
  });
  const remove = async (title, path, request) => {
    if (await confirm(title, "Clients that depend on it will lose access.", "Delete")) change(path, request);
  };
  const done = () => {
    setForm(null);
    reload();
  };
  const actions = { change, remove, open: setForm, known: data.roles.map(({ role }) => role) };
  const note = data.enabled ? "Authentication is enabled." : "Authentication is disabled: all clients have full access.";
  return html`
    <${Heading} title="Users" note=${note}>
      ${mayWrite && html`
        ${button(data.enabled ? "Disable authentication" : "Enable authentication", () => toggle(data.enabled, change))}
        ${button("Add user", () => setForm({ kind: "addUser" }))}`}
    <//>
    <${Failure} error=${error} />
    <${Table} label="Users" columns=${userColumns(actions)} rows=${data.users} id=${({ name }) => name} empty="No users." />
    <section>
      <header class="heading"><h2>Roles</h2>${mayWrite && button("Add role", () => setForm({ kind: "addRole" }))}</header>
      <${Table} label="Roles" columns=${roleColumns(actions)} rows=${data.roles} id=${({ role }) => role} empty="No roles." />
    </section>
    ${form && html`<${FormDialog} form=${form} onDone=${done} />`}`;
}
