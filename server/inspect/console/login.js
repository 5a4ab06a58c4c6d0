// The forms in which a user signs in.

import { logIn } from "./api.js";
import { Mark } from "./mark.js";
import { Dialog, Form } from "./parts.js";
import { signOut, SignOutNotice } from "./sign-out.js";
import { html } from "./vendor/preact.js";

/** @param {{ name: string, password: string }} fields */
const submit = ({ name, password }) => logIn(name, password);

/**
 * `user` is the only one that may sign in, because the page still shows what this user was doing.
 *
 * @param {{ user?: string | null }} props
 */
const LoginForm = ({ user }) => html`
  <${Form} submit=${submit} action="Sign in" isEdit=${false}>
    <label class="field wide">Username<input name="name" autocomplete="username" defaultValue=${user ?? ""} readonly=${Boolean(user)} required autofocus=${!user} /></label>
    <label class="field wide">Password<input name="password" type="password" autocomplete="current-password" required autofocus=${Boolean(user)} /></label>
  <//>`;

export const Login = () => html`
  <main class="login">
    <${Mark} />
    <h1>Sign in</h1>
    <${SignOutNotice} />
    <p>Sign in with a cluster account.</p>
    <${LoginForm} />
  </main>`;

/**
 * Lets the user continue where the login has ended, for example because the member was restarted.
 *
 * @param {{ user: string | null }} props
 */
export const LoginAgain = ({ user }) => html`
  <${Dialog} title=${user ? "Session expired" : "Sign in"}>
    <p>Sign in to continue where you left off.${user && html` <button onClick=${signOut}>Sign out</button>`}</p>
    <${LoginForm} user=${user} />
  <//>`;

/** Without a quorum, a member can check a password, but issues no token. */
export const DiagnosisLogin = () => html`
  <section class="diagnosis-login">
    <h2>Sign in to see the diagnosis</h2>
    <p>Use an account with the root role. This works without a quorum.</p>
    <${LoginForm} />
  </section>`;
