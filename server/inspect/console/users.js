// The page Users: users, their roles, and what the roles permit.

import { call } from "./api.js";
import { plural } from "./format.js";
import { attempt, confirm, Dialog, Failure, Form, Heading, mayWrite, say, Table } from "./parts.js";
import { PermissionFields, permissionOf, PermissionText } from "./permissions.js";
import { useLive } from "./state.js";
import { Lines } from "./text.js";
import { html, useState } from "./vendor/preact.js";

/** The name of both the user and the role. The role can be granted without being created. */
const ROOT = "root";
const ROOT_IS_NEEDED = "While authentication is enabled, the root user and the root role can't be deleted, and root keeps that role.";
/** Seconds between two loads, each of which makes a call for each user and role. */
const EVERY = 30;

async function load(signal) {
  const [{ enabled = false }, { users = [] }, { roles = [] }] = await Promise.all(
    ["/v3/auth/status", "/v3/auth/user/list", "/v3/auth/role/list"].map((path) => call(path, {}, signal)));
  return {
    enabled,
    users: await Promise.all(users.map(async (name) => ({ name, ...(await call("/v3/auth/user/get", { name }, signal)) }))),
    roles: await Promise.all(roles.map(async (role) => ({ role, ...(await call("/v3/auth/role/get", { role }, signal)) }))),
  };
}

/** The forms of this page: title, button, fields, call, and the message after it. */
const FORMS = {
  addUser: () => ({
    title: "Add user", action: "Add user", path: "/v3/auth/user/add", result: "Added the user.",
    fields: html`<${Field} name="name" label="Name" /><${Field} name="password" label="Password" type="password" />`,
  }),
  password: ({ name }) => ({
    title: `Change password for ${name}`, action: "Change password", path: "/v3/auth/user/changepw", fixed: { name },
    result: "Changed the password.",
    fields: html`<p>This signs the user out everywhere.</p><${Field} name="password" label="New password" type="password" />`,
  }),
  grantRole: ({ name, available }) => ({
    title: `Grant role to ${name}`, action: "Grant role", path: "/v3/auth/user/grant", fixed: { user: name },
    result: "Granted the role.",
    fields: html`<${RoleField} name=${name} available=${available} />`,
  }),
  addRole: () => ({
    title: "Add role", action: "Add role", path: "/v3/auth/role/add", result: "Added the role.",
    fields: html`<${Field} name="name" label="Name" />`,
  }),
  permit: ({ role, perm }) => ({
    title: `Add permission to ${role}`, action: "Add permission", path: "/v3/auth/role/grant",
    result: "Added the permission.",
    request: (values) => ({ name: role, perm: permissionOf(values) }),
    fields: html`<${PermissionFields} existing=${perm} />`,
  }),
};

/** An untouched form grants nothing, except the root role to root. */
const RoleField = ({ name, available }) => html`
  <label class="field">Role
    <select name="role" required>
      ${!(name === ROOT && available[0] === ROOT) && html`<option value="">Choose…</option>`}
      ${available.map((role) => html`<option value=${role}>${role === ROOT ? "root (full access)" : role}</option>`)}
    </select>
  </label>
  ${name !== ROOT && available.every((role) => role === ROOT) && html`<p class="quiet">For limited access, add a role first.</p>`}`;

const Field = ({ name, label, type = "text" }) => html`
  <label class="field wide">${label}<input name=${name} type=${type} required autocomplete="off" spellcheck=${false} /></label>`;

function FormDialog({ form, onDone }) {
  const { title, action, path, fixed, fields, result, request = (values) => ({ ...values, ...fixed }) } = FORMS[form.kind](form);
  const submit = async (values) => {
    await call(path, request(values));
    say(result);
    onDone();
  };
  return html`<${Dialog} title=${title} onClose=${onDone}><${Form} submit=${submit} action=${action} onCancel=${onDone}>${fields}<//><//>`;
}

/** A chip with a button that takes it away. */
const Removable = ({ label, what, remove, isNeeded = false }) => html`
  <li>${label}${mayWrite && !isNeeded && html`<button aria-label=${`Remove ${what}`} title="Remove" onClick=${remove}>×</button>`}</li>`;

const button = (label, onClick) => html`<button onClick=${onClick}>${label}</button>`;

const DeleteButton = ({ isNeeded, onClick }) => html`
  <button disabled=${isNeeded} title=${isNeeded ? ROOT_IS_NEEDED : undefined} onClick=${onClick}>Delete</button>`;

/** Who is affected by a change of a role. */
function holdersText(role, users) {
  const names = users.filter(({ roles = [] }) => roles.includes(role)).map(({ name }) => name);
  return names.length ? `This affects ${plural(names.length, "user")}: ${names.join(", ")}.` : "No user has this role.";
}

/** The changes that need a confirmation: the question, the call, and the message after it. */
const CHANGES = {
  deleteUser: (name) => ({
    title: `Delete user ${name}?`, text: "Clients that sign in as this user will lose access.", action: "Delete",
    path: "/v3/auth/user/delete", request: { name }, result: "Deleted the user.",
  }),
  revokeRole: (name, role) => ({
    title: `Remove role ${role} from ${name}?`, text: "The user will lose the permissions of this role.", action: "Remove",
    path: "/v3/auth/user/revoke", request: { name, role }, result: "Removed the role.",
  }),
  deleteRole: (role, users) => ({
    title: `Delete role ${role}?`, text: holdersText(role, users), action: "Delete",
    path: "/v3/auth/role/delete", request: { role }, result: "Deleted the role.",
  }),
  revokePermission: (role, permission, users) => ({
    title: `Remove permission from ${role}?`, action: "Remove",
    text: html`<p><b><${PermissionText} permission=${permission} /></b></p><p>${holdersText(role, users)}</p>`,
    path: "/v3/auth/role/revoke", request: { role, key: permission.key, range_end: permission.range_end },
    result: "Removed the permission.",
  }),
  enable: () => ({
    title: "Enable authentication?", text: "Unauthenticated clients will be rejected. You will need root's password.",
    action: "Enable", path: "/v3/auth/enable", result: "Enabled authentication.",
  }),
  disable: () => ({
    title: "Disable authentication?", text: "Any client that can reach the cluster will have full access.",
    action: "Disable", path: "/v3/auth/disable", result: "Disabled authentication.",
  }),
};

function RoleChips({ user: { name, roles = [] }, data, change, open }) {
  const available = [...new Set([ROOT, ...data.roles.map(({ role }) => role)])].filter((role) => !roles.includes(role));
  return html`<ul class="chips">
    ${roles.map((role) => html`
      <${Removable} label=${html`<${Lines} text=${role} />`} what=${`role ${role}`}
        isNeeded=${data.enabled && name === ROOT && role === ROOT} remove=${() => change(CHANGES.revokeRole(name, role))} />`)}
    ${mayWrite && available.length > 0 && html`<li class="add">${button("Grant role", () => open({ kind: "grantRole", name, available }))}</li>`}
  </ul>`;
}

/** `change` asks for one of `CHANGES` and makes it, `open` shows a form. */
const userColumns = ({ data, change, open }) => [
  { name: "User", cell: ({ name }) => html`<b><${Lines} text=${name} /></b>` },
  { name: "Roles", kind: "wide", cell: (user) => html`<${RoleChips} ...${{ user, data, change, open }} />` },
  ...(mayWrite ? [{
    name: "",
    cell: ({ name }) => html`
      ${button("Change password", () => open({ kind: "password", name }))}
      <${DeleteButton} isNeeded=${data.enabled && name === ROOT} onClick=${() => change(CHANGES.deleteUser(name))} />`,
  }] : []),
];

const roleColumns = ({ data, change, open }) => [
  { name: "Role", cell: ({ role }) => html`<b><${Lines} text=${role} /></b>` },
  {
    name: "Permissions",
    kind: "wide",
    cell: ({ role, perm = [] }) => (role === ROOT ? "full access" : html`<ul class="chips">
      ${perm.map((permission) => html`
        <${Removable} what="permission" label=${html`<${PermissionText} permission=${permission} />`}
          remove=${() => change(CHANGES.revokePermission(role, permission, data.users))} />`)}
      ${mayWrite && html`<li class="add">${button("Add permission", () => open({ kind: "permit", role, perm }))}</li>`}
    </ul>`),
  },
  ...(mayWrite ? [{
    name: "",
    cell: ({ role }) => html`
      <${DeleteButton} isNeeded=${data.enabled && role === ROOT} onClick=${() => change(CHANGES.deleteRole(role, data.users))} />`,
  }] : []),
];

/** What is missing before authentication can be enabled; null if nothing is. */
function nextSetupStep({ enabled, users }) {
  const root = users.find(({ name }) => name === ROOT);
  if (enabled || root?.roles?.includes(ROOT)) return null;
  const step = root ? "grant the root role to the user root" : "add a user named root, and grant it the root role";
  return `To enable authentication, first ${step}.`;
}

export function Users() {
  const { data, error, reload } = useLive(load, [], EVERY);
  const [form, setForm] = useState(null);
  if (!data) return html`<${Heading} title="Users" /><${Failure} error=${error} />${!error && html`<p class="quiet">Loading…</p>`}`;
  const change = ({ title, text, action, path, request, result }) => attempt(async () => {
    if (!(await confirm(title, text, action))) return;
    await call(path, request);
    say(result);
    reload();
  });
  const done = () => {
    setForm(null);
    reload();
  };
  const actions = { data, change, open: setForm };
  const setupStep = nextSetupStep(data);
  const toggle = () => change(data.enabled ? CHANGES.disable() : CHANGES.enable());
  const note = data.enabled ? "Authentication is enabled." : "Authentication is disabled: all clients have full access.";
  return html`
    <${Heading} title="Users" note=${note}>
      ${mayWrite && html`
        <button disabled=${Boolean(setupStep)} onClick=${toggle}>${data.enabled ? "Disable" : "Enable"} authentication</button>
        ${button("Add user", () => setForm({ kind: "addUser" }))}`}
    <//>
    <${Failure} error=${error} />
    ${mayWrite && setupStep && html`<p class="notice">${setupStep}</p>`}
    <${Table} label="Users" columns=${userColumns(actions)} rows=${data.users} id=${({ name }) => name} empty="No users." />
    ${mayWrite && data.enabled && html`<p class="facts-line">${ROOT_IS_NEEDED}</p>`}
    <section>
      <header class="heading"><h2>Roles</h2>${mayWrite && button("Add role", () => setForm({ kind: "addRole" }))}</header>
      <${Table} label="Roles" columns=${roleColumns(actions)} rows=${data.roles} id=${({ role }) => role} empty="No roles." />
    </section>
    ${form && html`<${FormDialog} form=${form} onDone=${done} />`}`;
}
