// The page Keys: the tree, and the key that is selected.

import { fromText, fromUrl } from "./bytes.js";
import { NewKey } from "./editor.js";
import { Key } from "./key.js";
import { Heading, keyLink, mayWrite } from "./parts.js";
import { plain } from "./text.js";
import { Tree } from "./tree.js";
import { html, useEffect, useRef, useState } from "./vendor/preact.js";

export function Keys({ rest }) {
  const [path, view] = rest.split("?");
  const isNew = view === "new";
  const selected = path && !isNew ? fromUrl(path) : null;
  const [typed, setTyped] = useState("");
  const [prefix, setPrefix] = useState("");
  const [version, setVersion] = useState(0);
  const search = useRef();
  useEffect(() => {
    if (view === "search") search.current.focus();
  }, [view]);
  const changed = () => setVersion((old) => old + 1);
  useEffect(() => {
    const timer = setTimeout(() => setPrefix(fromText(typed)), 150);
    return () => clearTimeout(timer);
  }, [typed]);
  const onSubmit = (event) => {
    event.preventDefault();
    if (typed) location.hash = keyLink(fromText(typed));
  };
  return html`
    <div class=${selected !== null || isNew ? "keys selected" : "keys"}>
      <section class="browser" aria-label="All keys">
        <${Heading} title="Keys">
          <button onClick=${changed}>Refresh</button>
          ${mayWrite && html`<a class="button" href="#/keys/?new">New key</a>`}
        <//>
        <form class="search" role="search" onSubmit=${onSubmit}>
          <input ref=${search} type="search" id="search" value=${typed} onInput=${(event) => setTyped(event.target.value)}
            placeholder="Search by prefix or key" aria-label="Search by prefix or key" autocomplete="off" spellcheck=${false} />
        </form>
        <${Tree} root=${prefix} selected=${selected} version=${version} />
      </section>
      <section class="detail" aria-label="Selected key">
        <a class="back" href="#/keys/">All keys</a>
        ${isNew && html`<${NewKey} prefix=${plain(prefix)} onSaved=${changed} />`}
        ${!isNew && selected !== null && html`<${Key} key=${selected} name=${selected} view=${view} onChanged=${changed} />`}
        ${!isNew && selected === null && html`<p class="empty">Select a key to see its value and history.</p>`}
      </section>
    </div>`;
}
