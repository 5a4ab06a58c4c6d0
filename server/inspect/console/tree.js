// The tree of keys. Directories are loaded when they are opened, in pages.

import { call, session } from "./api.js";
import { fromBase64, prefixEnd, toBase64 } from "./bytes.js";
import { number } from "./format.js";
import { Failure, folderLink, keyLink } from "./parts.js";
import { Bytes, plain } from "./text.js";
import { html, useEffect, useRef, useState } from "./vendor/preact.js";

const PAGE = 200;

const isDirectory = (name, prefix) => name.endsWith("/") && name.length > prefix.length;

/** A folder may also have `prefixes`, which the roles of the user name. */
const isFolderIn = (folder, prefix, name) => isDirectory(name, prefix) || Boolean(folder.prefixes?.has(name));

/** Returns the next names below a prefix, and where to continue; an empty `next` at the end. */
async function list(prefix, from) {
  const request = { prefix: toBase64(prefix), from: toBase64(from), limit: PAGE };
  const { names = [], next } = await call("/v3/inspect/names", request);
  return { names: names.map(fromBase64), next: fromBase64(next) };
}

/**
 * Lists what the roles of the user permit to read below a prefix that the user may not read as a
 * whole.
 */
async function readable(prefix, user) {
  const { roles = [] } = await call("/v3/auth/user/get", { name: user });
  const known = await Promise.all(roles.map((role) => call("/v3/auth/role/get", { role })));
  const permissions = known.flatMap(({ perm = [] }) => perm).filter(({ permType }) => permType !== "WRITE");
  const [names, prefixes] = [new Set(), new Set()];
  for (const { key, range_end: end } of permissions) {
    const start = fromBase64(key);
    if (!end) names.add(start);
    else if (fromBase64(end) === prefixEnd(start)) prefixes.add(start);
    else {
      const { kvs = [] } = await call("/v3/kv/range", { key, range_end: end, keys_only: true, limit: PAGE, serializable: true });
      kvs.forEach((row) => names.add(fromBase64(row.key)));
    }
  }
  const isCovered = (name) => [...prefixes].some((other) => other !== name && name.startsWith(other));
  const found = [...new Set([...names, ...prefixes])].filter((name) => name.startsWith(prefix) && !isCovered(name));
  return { names: found.sort(), prefixes, next: "" };
}

/** What is left of a name without the directory that all names below a prefix share. */
const label = (name, prefix) => name.slice(prefix.lastIndexOf("/") + 1) || name;

/** Returns the visible rows: names, and the places where more names can be loaded. */
function flatten(folders, prefix, depth, rows) {
  const folder = folders.get(prefix);
  if (folder?.start) rows.push({ name: `${prefix}\0earlier`, depth, isEarlier: true, parent: prefix });
  for (const name of folder?.names ?? []) {
    const isFolder = isFolderIn(folder, prefix, name);
    const isOpen = isFolder && folders.get(name)?.isOpen;
    rows.push({ name, label: label(name, prefix), depth, isFolder, isOpen, parent: prefix });
    if (isOpen) flatten(folders, name, depth + 1, rows);
  }
  if (folder?.next || folder?.error || folder?.isLoading) {
    rows.push({ name: `${prefix}\0more`, depth, more: prefix, parent: prefix, error: folder.error });
  }
  return rows;
}

/** Adds the next names below a prefix to those that are known. */
async function page(prefix, from, known) {
  try {
    const { names, next } = await list(prefix, from);
    return { names: [...known, ...names], next };
  } catch (error) {
    const { user } = session.get();
    if (error.status !== 403 || !user) throw error;
    return readable(prefix, user);
  }
}

/**
 * The folders that are loaded, and functions that open them and load more. A folder with a `start`
 * lacks the names before it.
 */
function useFolders(root, version) {
  const [folders, setFolders] = useState(new Map());
  const change = (prefix, folder) =>
    setFolders((old) => new Map(old).set(prefix, { names: [], next: "", ...old.get(prefix), ...folder }));
  const load = async (prefix, from, names) => {
    change(prefix, { isLoading: true, error: null });
    try {
      change(prefix, { ...(await page(prefix, from, names)), isLoading: false });
    } catch (error) {
      change(prefix, { error, isLoading: false });
    }
  };
  const startAt = (prefix, start) => {
    change(prefix, { start });
    load(prefix, start, []);
  };
  useEffect(() => {
    const open = [...folders].filter(([prefix, { isOpen }]) => isOpen && prefix !== root && prefix.startsWith(root));
    setFolders(new Map(open));
    [root, ...open.map(([prefix]) => prefix)].forEach((prefix) => startAt(prefix, folders.get(prefix)?.start ?? ""));
  }, [root, version]);
  const toggle = ({ name, isOpen }) => {
    change(name, { isOpen: !isOpen });
    if (!isOpen && !folders.has(name)) load(name, "", []);
  };
  const more = (prefix) => {
    const { names, next, isLoading } = folders.get(prefix);
    if (!isLoading) load(prefix, next, names);
  };
  return { folders, toggle, more, startAt };
}

/**
 * Takes the next step towards showing a key: opens a folder, or skips to the key in a long one.
 * Returns whether there is nothing more to do.
 */
function reveal(key, prefix, tree) {
  const folder = tree.folders.get(prefix);
  if (!folder || folder.isLoading) return false;
  const name = folder.names.find((one) => (isFolderIn(folder, prefix, one) ? key.startsWith(one) : one === key));
  if (name === undefined) {
    const isUnloaded = !folder.error && (key < (folder.start ?? "") || (folder.next && key >= folder.next));
    if (isUnloaded) tree.startAt(prefix, key);
    return !isUnloaded;
  }
  if (name === key) return true;
  if (tree.folders.get(name)?.isOpen) return reveal(key, name, tree);
  tree.toggle({ name, isOpen: false });
  return false;
}

/** Opens the tree at the selected key, once: the user may then close its folders. */
function useReveal(root, selected, tree) {
  const revealed = useRef(null);
  useEffect(() => {
    if (selected === revealed.current || !selected?.startsWith(root) || !reveal(selected, root, tree)) return;
    revealed.current = selected;
    document.querySelector('.tree [aria-selected="true"]')?.scrollIntoView({ block: "nearest" });
  }, [selected, tree.folders]);
}

/** The number of keys with a prefix, once the row is visible. */
function Count({ prefix, version }) {
  const [count, setCount] = useState(null);
  useEffect(() => {
    const abort = new AbortController();
    const range = { key: toBase64(prefix), range_end: toBase64(prefixEnd(prefix)), count_only: true, serializable: true };
    call("/v3/kv/range", range, abort.signal).then(({ count: found }) => setCount(found ?? 0), () => abort.signal.aborted || setCount(null));
    return () => abort.abort();
  }, [prefix, version]);
  return count !== null && html`<span class="count">${number(count)}</span>`;
}

/** Loads the next page when it becomes visible. */
function More({ row, more }) {
  const place = useRef();
  useEffect(() => {
    const observer = new IntersectionObserver(([{ isIntersecting }]) => isIntersecting && more(row.more));
    if (!row.error) observer.observe(place.current);
    return () => observer.disconnect();
  });
  return html`
    <div ref=${place} class="more" style=${{ "--depth": row.depth }}>
      ${row.error ? html`<${Failure} error=${row.error} /><button onClick=${() => more(row.more)}>Retry</button>` : "Loading…"}
    </div>`;
}

/** Moves the focus as the ARIA practices describe for trees. */
function onKey(event, rows, toggle) {
  const items = [...event.currentTarget.querySelectorAll("[role=treeitem]")];
  const at = items.indexOf(document.activeElement);
  if (at < 0) return;
  const row = rows.filter((one) => !one.more)[at];
  const parent = rows.filter((one) => !one.more).findIndex(({ name }) => name === row.parent);
  const moves = {
    ArrowDown: () => at + 1,
    ArrowUp: () => at - 1,
    Home: () => 0,
    End: () => items.length - 1,
    ArrowRight: () => (row.isFolder && !row.isOpen ? toggle(row) : row.isFolder && at + 1),
    ArrowLeft: () => (row.isOpen ? toggle(row) : parent),
  };
  if (!moves[event.key]) return;
  event.preventDefault();
  items[moves[event.key]()]?.focus();
}

/** `fallback` replaces a tree without keys, and `children` follow one with keys. */
export function Tree({ root, selected, version, fallback, children }) {
  const tree = useFolders(root, version);
  const { folders, toggle, more, startAt } = tree;
  useReveal(root, selected, tree);
  const rows = flatten(folders, root, 0, []);
  if (!rows.length && folders.has(root)) {
    if (fallback) return fallback;
    if (folders.get(root).prefixes) return html`<p class="empty">You do not have permission to read any keys here.</p>`;
    return html`<p class="empty">No keys yet.</p>`;
  }
  const openFolder = (row) => {
    toggle(row);
    location.hash = folderLink(row.name);
  };
  const [first] = rows;
  const focusable = rows.some(({ name }) => name === selected) ? selected : first?.name;
  const item = (row) => ({
    role: "treeitem",
    "aria-level": row.depth + 1,
    "aria-selected": String(row.name === selected),
    tabindex: row.name === focusable ? 0 : -1,
    style: { "--depth": row.depth },
  });
  return html`
    ${folders.get(root)?.prefixes && html`<p class="note">Showing only the keys you can read.</p>`}
    <div class="tree" role="tree" aria-label="Keys" onKeyDown=${(event) => onKey(event, rows, toggle)}>
      ${rows.map((row) => {
        if (row.more !== undefined) return html`<${More} key=${row.name} row=${row} more=${more} />`;
        if (row.isEarlier) {
          return html`<button key=${row.name} ...${item(row)} class="more" onClick=${() => startAt(row.parent, "")}>Show previous keys</button>`;
        }
        if (!row.isFolder) {
          return html`<a key=${row.name} ...${item(row)} href=${keyLink(row.name)} title=${plain(row.name)}><${Bytes} bytes=${row.label} /></a>`;
        }
        return html`
          <button key=${row.name} ...${item(row)} aria-expanded=${String(Boolean(row.isOpen))} onClick=${() => openFolder(row)}>
            <span><${Bytes} bytes=${row.label} /></span><${Count} prefix=${row.name} version=${version} />
          </button>`;
      })}
    </div>
    ${children}`;
}
