// The frame around all pages: navigation, the state of the cluster, logging in.

import { access, session, skipNeedlessLogin } from "./api.js";
import { Backup } from "./backup.js";
import { Changes } from "./changes.js";
import { Clients } from "./clients.js";
import { cluster, currentMembers, isBlocked, nameOf, watchCluster } from "./cluster.js";
import { Events } from "./events.js";
import { plural } from "./format.js";
import { StaleBanner, useStaleness } from "./freshness.js";
import { Growth } from "./growth.js";
import { Keys } from "./keys.js";
import { Leases } from "./leases.js";
import { Locks } from "./locks.js";
import { Login, LoginAgain } from "./login.js";
import { Mark, UNKNOWN_MEMBERS } from "./mark.js";
import { Member } from "./member.js";
import { Overview } from "./overview.js";
import { mayLeave, mayWrite, Messages } from "./parts.js";
import { Reboot, ROOT as REBOOT_LOCK } from "./reboot.js";
import { hasKeys, needsPrefix, needsRoot, useOffered } from "./rights.js";
import { signOut } from "./sign-out.js";
import { useLive, useStore } from "./state.js";
import { chooseTheme, THEMES, useTheme } from "./theme.js";
import { Users } from "./users.js";
import { html, render, useEffect, useLayoutEffect, useState } from "./vendor/preact.js";

/** Path, title and content of each page, the rights that it needs, and whether it is in use. */
const PAGES = [
  ["", "Overview", Overview],
  ["events", "Events", Events, needsRoot],
  ["keys", "Keys", Keys],
  ["changes", "Changes", Changes],
  ["growth", "Growth", Growth, needsPrefix("")],
  ["clients", "Clients", Clients, needsRoot],
  ["leases", "Leases", Leases],
  ["locks", "Locks", Locks],
  ["reboot", "Reboot lock", Reboot, needsPrefix(REBOOT_LOCK), hasKeys(REBOOT_LOCK)],
  ["users", "Users", Users, needsRoot],
  ["backup", "Backup", Backup, needsRoot],
];
/** Only links lead to this page. */
const MEMBER_PAGE = ["members", "Member", Member];

/**
 * The page and the rest of the address: `#/keys/app/config` is the rest `/app/config` of the page
 * `keys`.
 */
function usePlace() {
  const read = () => {
    const [, path, rest] = /^#?\/?([^/]*)\/?(.*)$/s.exec(location.hash);
    return { path, rest };
  };
  const [place, setPlace] = useState(read);
  // `useEffect` would miss a change of the address before the first paint.
  useLayoutEffect(() => {
    let shown = location.hash;
    const onChange = async () => {
      if (location.hash === shown) return;
      if (await mayLeave()) {
        shown = location.hash;
        setPlace(read());
      } else {
        location.hash = shown;
      }
    };
    addEventListener("hashchange", onChange);
    return () => removeEventListener("hashchange", onChange);
  }, []);
  return place;
}

function summary(state) {
  if (state.status === "loading") return "connecting";
  if (state.error?.lacksQuorum) return "no quorum";
  if (!state.isCurrent) return state.error?.isOffline ? "disconnected" : "health unknown";
  const { members } = state;
  const up = members.filter((member) => member.is_reachable).length;
  const leader = members.find((member) => member.is_leader);
  const health = leader ? `leader: ${nameOf(leader)}` : "no leader";
  const count = state.isPartial ? plural(members.length, "member") : `${up} of ${members.length} up`;
  return `${count}, ${leader && isBlocked(state) ? "writes blocked" : health}`;
}

function State() {
  const state = useStore(cluster);
  return html`
    <a class="state" href="#/">
      <${Mark} members=${currentMembers(state) ?? UNKNOWN_MEMBERS} />
      <b>Quorate</b>
      <small>${summary(state)}</small>
    </a>`;
}

/** Dims a page whose data is not current. A change of that does not render the page again. */
function Content({ children }) {
  const staleness = useStaleness();
  return html`
    <div class=${staleness?.since ? "content stale" : "content"}>
      ${staleness && html`<${StaleBanner} staleness=${staleness} />`}
      ${children}
    </div>`;
}

function Sidebar({ path }) {
  const { user } = useStore(session);
  const [isOpen, setOpen] = useState(false);
  const theme = useTheme();
  const offered = useOffered(PAGES, path);
  return html`
    <header class="sidebar">
      <${State} />
      <button class="menu" aria-expanded=${String(isOpen)} aria-controls="menu" onClick=${() => setOpen(!isOpen)}>Menu</button>
      <div id="menu" class=${isOpen ? "open" : ""}>
        <nav aria-label="Pages" onClick=${() => setOpen(false)}>
          ${offered.map(([target, title]) => html`
            <a key=${target} href="#/${target}" aria-current=${target === path ? "page" : undefined}>${title}</a>`)}
        </nav>
        <div class="settings">
          ${!mayWrite && html`<div><b>Read-only.</b> To allow changes, start this member with --console=write.</div>`}
          ${user && html`<p>${user} <button onClick=${async () => (await mayLeave()) && signOut()}>Sign out</button></p>`}
          <label>Theme
            <select value=${theme} onChange=${(event) => chooseTheme(event.target.value)}>
              ${THEMES.map((name) => html`<option value=${name}>${name}</option>`)}
            </select>
          </label>
        </div>
      </div>
    </header>`;
}

/** `/` searches keys from every page. */
function onKeyDown(event) {
  const isTyping = event.target.closest?.("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey || isTyping) return;
  event.preventDefault();
  const search = document.getElementById("search");
  if (search) search.focus();
  else location.hash = "#/keys/?search";
}

function App() {
  const { needsLogin, user, isInPlace } = useStore(session);
  useStore(access);
  const { path, rest } = usePlace();
  const [, title, Page] = [...PAGES, MEMBER_PAGE].find(([known]) => known === path) ?? PAGES[0];
  useEffect(() => (needsLogin ? undefined : watchCluster()), [user, needsLogin]);
  useLive(skipNeedlessLogin, [needsLogin], needsLogin ? 2 : 0);
  useEffect(() => {
    document.title = path ? `${title} – Quorate` : "Quorate";
    if (!document.activeElement?.closest("main")) document.querySelector("main h1")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [path]);
  useEffect(() => {
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
  if (needsLogin && !isInPlace) return html`<${Login} />`;
  return html`
    <a class="skip" href="#content" onClick=${(event) => {
      event.preventDefault();
      document.getElementById("content").focus();
    }}>Skip to content</a>
    <${Sidebar} path=${path} />
    <${Content}>
      <main id="content" tabindex="-1" class=${path || "overview"}><${Page} key=${path} rest=${rest} /></main>
    <//>
    <${Messages} />
    ${needsLogin && html`<${LoginAgain} user=${user} />`}`;
}

render(html`<${App} />`, document.body);
