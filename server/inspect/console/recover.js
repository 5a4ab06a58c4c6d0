// Offers the manifests of Kubernetes' objects as a download, as `quoratectl recover` prints them.

import { call } from "./api.js";
import { fromBase64, fromText, fromUrl, toBase64 } from "./bytes.js";
import { plural } from "./format.js";
import { Failure, Heading, KeyLink, save } from "./parts.js";
import { Command, Coverage, HOUR_MS, moment, TimeField, timeValue, useBackup, useSearch } from "./search.js";
import { Lines, plain, shellWord } from "./text.js";
import { MAX_LENGTH, Yaml } from "./value.js";
import { html, useState } from "./vendor/preact.js";

const NAMESPACES = "/registry/namespaces/";
const FILE = "recovered.yaml";
const ENCRYPTION_FLAG = "--encryption-provider-config";

/** `subject` is a key, or the name of a namespace. */
function request({ subject, at, revision, deleted, since, secrets }, backup) {
  if (at && revision) throw new Error("enter a time or a revision, but not both.");
  const objects = subject.includes("/") ? { keys: [toBase64(fromText(subject))] } : { namespace: subject };
  const period = at || revision ? { at: revision ? { revision } : moment(at, 999) } : { since: backup && moment(since) };
  return { ...objects, ...period, deleted_by: deleted, with_secrets: Boolean(secrets) };
}

/** Whether a response omits encrypted objects that quoratectl can decrypt. */
const needsKeys = ({ notes = [] }) => notes.some(({ text }) => text.includes(ENCRYPTION_FLAG));

/** The command that creates the objects of a response. */
function command(values, backup, { manifests = "", notes }) {
  const { namespace, at, since } = request(values, backup);
  const flag = (name, when) => (when ? [name, String(when.revision ?? new Date(when.time).toISOString())] : []);
  // A link names one deletion, and `--since` would find the last one.
  const revisions = Array.from(manifests.matchAll(/^# \S+, deleted at revision (\d+)/gm), (match) => Number(match[1]));
  const linked = values.deleted && revisions.length > 0 && { revision: revisions.reduce((a, b) => Math.min(a, b)) - 1 };
  return [
    "quoratectl", "recover", ...(namespace ? ["-n", namespace] : [values.subject]),
    ...(at || linked ? flag("--at", at ?? linked) : flag("--since", since)),
    ...(needsKeys({ notes }) ? [ENCRYPTION_FLAG, "FILE"] : []),
    "--apply",
  ].map(fromText).map(shellWord).join(" ");
}

const Notes = ({ notes = [] }) => notes.length > 0 && html`
  <ul class="problems" aria-label="Warnings">
    ${notes.map(({ key, text, is_error: isError }) => html`
      <li>${isError && html`<b>Not recovered: </b>`}${key && html`<${KeyLink} bytes=${fromBase64(key)} />`}<span><${Lines} text=${text.replace("--show-secrets", "Include Secrets").replace(/--at (?=\d)/, "revision ")} /></span></li>`)}
  </ul>`;

function Manifests({ values, backup }) {
  const { data, error, isSearching } = useSearch(async (withBackup, signal) =>
    call("/v3/inspect/recover", { ...request(values, backup), with_backup: withBackup }, signal));
  const status = html`<${Failure} error=${error} /><${Coverage} data=${data} isSearching=${isSearching} />`;
  if (!data || (isSearching && !data.manifests)) return status;
  const { manifests, objects, generated } = data;
  const others = generated > 0 && ` Skipped ${plural(generated, "object")} that Kubernetes will recreate.`;
  return html`
    ${status}
    <${Notes} notes=${data.notes} />
    ${!manifests && !needsKeys(data) && !data.notes?.some(({ is_error: isError }) => !isError) && html`
      <p class="empty">
        Nothing to recover in this time range.${!values.at && !values.revision && " For an object that still exists, enter a time or a revision."}
        ${backup ? " For older deletions, set “Deleted since” to an earlier time." : html` For older deletions, use <code>quoratectl recover --from-backup</code>.`}
      </p>`}
    ${(manifests || values.deleted || needsKeys(data)) && html`
      <p>To recover these objects, run this command. Unlike <code>kubectl apply</code>, it preserves the original field managers, which your next apply or Helm upgrade relies on.</p>
      <${Command} text=${command(values, backup, data)} />`}
    ${manifests && html`
      <div class="toolbar">
        <p>${plural(objects, "object")}. Apply with <code>kubectl apply -f ${FILE}</code>.${others}</p>
        <button class="primary" onClick=${() => save(new Blob([manifests]), FILE)}>Download manifests</button>
      </div>
      ${(values.at || values.revision) && html`<p class="quiet">Applying the manifests does not remove fields added since that version. To roll back an object that still exists, use <code>kubectl replace</code>.</p>`}
      ${manifests.length > MAX_LENGTH && html`<p class="notice">Preview truncated. The download includes all manifests.</p>`}
      <${Yaml} text=${manifests} />`}`;
}

/** `rest`: `recover/KEY?REVISION` (`recoverLink`), or `recover/KEY?deleted=REVISION,TIME`. */
export function Recover({ rest }) {
  const backup = useBackup();
  const [values, setValues] = useState(() => {
    const [path, query] = rest.slice("recover/".length).split("?");
    const [revision, deletion] = query?.split("deleted=") ?? [];
    const [deleted, time] = deletion?.split(",") ?? [];
    const since = timeValue((Number(time) || Date.now()) - HOUR_MS);
    return { subject: plain(fromUrl(path)).replace(NAMESPACES, ""), revision, deleted, since, searches: 0 };
  });
  const onSubmit = (event) => {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target));
    setValues({ ...fields, deleted: fields.subject === values.subject ? values.deleted : undefined, searches: values.searches + 1 });
  };
  const note = "Get manifests for objects as they were just before deletion, or at a given time or revision. This page makes no changes.";
  return html`
    <${Heading} title="Recover Kubernetes objects" note=${note}><a class="button" href="#/changes">All changes</a><//>
    <form class="fields filter" onSubmit=${onSubmit}>
      <label class="field">Namespace or key<input name="subject" class="key" defaultValue=${values.subject} required autocomplete="off" spellcheck=${false} /></label>
      ${backup && html`<${TimeField} label="Deleted since" name="since" value=${values.since} />`}
      <${TimeField} label="Time" name="at" />
      <label class="field">Revision<input name="revision" type="number" min="1" defaultValue=${values.revision} /></label>
      <label class="check"><input type="checkbox" name="secrets" /> Include Secrets</label>
      <button class="primary">Search</button>
    </form>
    ${values.subject && html`<${Manifests} key="${values.searches} ${backup?.url}" values=${values} backup=${backup} />`}`;
}
