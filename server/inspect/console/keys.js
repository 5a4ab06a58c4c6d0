// The Keys page: the tree or the search results, and the key or folder that is selected.

import { call } from "./api.js";
import { AsOf } from "./as-of.js";
import { fromText, fromUrl, toBase64 } from "./bytes.js";
import { NewKey } from "./editor.js";
import { Folder } from "./folder.js";
import { readWrites } from "./history.js";
import { Key } from "./key.js";
import { Matches } from "./matches.js";
import { attempt, folderLink, Heading, keyLink, mayWrite } from "./parts.js";
import { plain } from "./text.js";
import { Tree } from "./tree.js";
import { html, useEffect, useRef, useState } from "./vendor/preact.js";

/** A path narrows the tree if keys start with it. Any other text is searched in all keys. */
function Results({ text, selected, version }) {
  const [substring, setSubstring] = useState(null);
  const [withValues, setWithValues] = useState(true);
  const matches = text && html`
    <label class="note">
      <input type="checkbox" checked=${withValues} onChange=${() => setWithValues(!withValues)} />
      ${" Search values, too"}
    </label>
    <${Matches} key="${version} ${withValues} ${text}" ...${{ text, withValues, selected }} />`;
  if (text && (!text.startsWith("/") || text === substring)) return matches;
  return html`
    <${Tree} root=${text} selected=${selected} version=${version} fallback=${matches}>
      ${text && html`<p class="note">Prefix matches only. <button onClick=${() => setSubstring(text)}>Match anywhere</button></p>`}
    <//>`;
}

/** Whether a folder has keys, or a key has a history. */
async function isKnown(name) {
  try {
    if (name.endsWith("/")) return Boolean((await call("/v3/inspect/names", { prefix: toBase64(name), limit: 1 })).names);
    const page = await readWrites(name, { limit: 1 });
    return Boolean(page.revisions || page.compacted_version);
  } catch (error) {
    if (error.status !== 403) throw error;
    return false;
  }
}

/** Opens the folder or key of this name. Any other text only shows its matches. */
async function openName(text) {
  for (const name of new Set([text, text.trim()].filter(Boolean).map(fromText))) {
    if (!(await isKnown(name))) continue;
    location.hash = name.endsWith("/") ? folderLink(name) : keyLink(name);
    return;
  }
}

export function Keys({ rest }) {
  const [path, view] = rest.split("?");
  const isNew = view === "new";
  const isFolder = view === "folder" || (!view && path.endsWith("/"));
  const selected = isFolder || (path && !isNew) ? fromUrl(path) : null;
  const [typed, setTyped] = useState("");
  const [prefix, setPrefix] = useState("");
  const [version, setVersion] = useState(0);
  const search = useRef();
  useEffect(() => {
    if (view === "search") search.current.focus();
  }, [view]);
  const changed = () => setVersion((old) => old + 1);
  useEffect(() => {
    const timer = setTimeout(() => setPrefix(fromText(typed.trim())), 150);
    return () => clearTimeout(timer);
  }, [typed]);
  const onSubmit = (event) => {
    event.preventDefault();
    attempt(() => openName(typed));
  };
  return html`
    <div class=${selected !== null || isNew ? "keys selected" : "keys"}>
      <section class="browser" aria-label="All keys">
        <${Heading} title="Keys">
          <button onClick=${changed}>Refresh</button>
          <a class="button" href=${folderLink("")}>${mayWrite ? "Import/export" : "Export"}</a>
          ${mayWrite && html`<a class="button" href="#/keys/${isFolder || isNew ? path : ""}?new">New key</a>`}
        <//>
        <form class="search" role="search" onSubmit=${onSubmit}>
          <input ref=${search} type="search" id="search" value=${typed} onInput=${(event) => setTyped(event.target.value)}
            placeholder="Search keys and values" aria-label="Search"
            autocomplete="off" spellcheck=${false} />
        </form>
        <${AsOf} key="${prefix} ${version}" />
        <${Results} text=${prefix} selected=${selected} version=${version} />
      </section>
      <section class="detail" aria-label="Selected key">
        <h1 class="back"><a href="#/keys/">All keys</a></h1>
        ${isNew && html`<${NewKey} key=${path} prefix=${plain(fromUrl(path) || prefix)} onSaved=${changed} />`}
        ${isFolder && html`<${Folder} key="folder ${selected}" prefix=${selected} version=${version} onChanged=${changed} />`}
        ${!isFolder && selected !== null && html`<${Key} key=${selected} name=${selected} view=${view} onChanged=${changed} />`}
        ${!isNew && selected === null && html`<p class="empty">Select a key to see its value and history, or a folder to see its keys.</p>`}
      </section>
    </div>`;
}
