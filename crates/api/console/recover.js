// Offers the manifests of Kubernetes' objects as a download, as `quoratectl recover` prints them.

import { call } from "./api.js";
import { fromBase64, fromText, fromUrl, toBase64 } from "./bytes.js";
import { number, plural } from "./format.js";
import { Failure, Heading, KeyLink, save } from "./parts.js";
import { useLive } from "./state.js";
import { Lines, plain } from "./text.js";
import { MAX_LENGTH, Yaml } from "./value.js";
import { html, useState } from "./vendor/preact.js";

const NAMESPACES = "/registry/namespaces/";
const FILE = "recovered.yaml";

/** A time in the reader's zone. */
export const TimeField = ({ label, name, value }) => html`
  <label class="field">${label}<input name=${name} type="datetime-local" step="1" defaultValue=${value} /></label>`;

/** The `Moment` of a `TimeField`, `ms` after the beginning of its second. */
export const moment = (text, ms = 0) => (text ? { time: Math.max(1, new Date(text).getTime() + ms) } : undefined);

export const Gaps = ({ gaps = [] }) => gaps.length > 0 && html`
  <p class="notice">
    The history up to revision ${number(gaps.at(-1).last_revision)} is compacted. With <code>--from-backup</code>, quoratectl reads it from a continuous backup.
  </p>`;

export const Stale = ({ isStale }) => isStale && html`
  <p class="notice">
    Recent writes may be missing, because this member has not caught up with a quorum. Try again, or open the console of another member.
  </p>`;

/** `subject` is a key, or the name of a namespace. */
function request({ subject, at, revision, deleted, secrets }) {
  if (at && revision) throw new Error("enter a time or a revision, but not both.");
  const objects = subject.includes("/") ? { keys: [toBase64(fromText(subject))] } : { namespace: subject };
  return { ...objects, at: revision ? { revision } : moment(at, 999), deleted_by: deleted, with_secrets: Boolean(secrets) };
}

const Notes = ({ notes = [] }) => notes.length > 0 && html`
  <ul class="problems" aria-label="Warnings">
    ${notes.map(({ key, text, is_error: isError }) => html`
      <li>${isError && html`<b>Not recovered: </b>`}<${KeyLink} bytes=${fromBase64(key)} /><span><${Lines} text=${text.replace("--show-secrets", "Include Secrets").replace(/--at (?=\d)/, "the revision ")} /></span></li>`)}
  </ul>`;

function Manifests({ values }) {
  const { data, error } = useLive(async (signal) => call("/v3/inspect/recover", request(values), signal), []);
  if (!data) return html`<${Failure} error=${error} />`;
  const { manifests, objects, generated } = data;
  const others = generated > 0 && ` Left out, because Kubernetes creates them: ${number(generated)}.`;
  return html`
    <${Stale} isStale=${data.is_stale} />
    <${Gaps} gaps=${data.gaps} />
    <${Notes} notes=${data.notes} />
    ${!manifests && !data.notes?.some(({ is_error: isError }) => !isError) && html`
      <p class="empty">
        There is nothing to recover in the history that is not compacted.${!values.at && !values.revision && " For an object that still exists, enter a time or a revision."}
        ${" For older ones, use "}<code>quoratectl recover --from-backup</code>.
      </p>`}
    ${manifests && html`
      <div class="toolbar">
        <p>${plural(objects, "object")}, for <code>kubectl apply -f ${FILE}</code>.${others}</p>
        <button class="primary" onClick=${() => save(new Blob([manifests]), FILE)}>Download the manifests</button>
      </div>
      ${(values.at || values.revision) && html`<p class="quiet">That keeps fields that were added since. To roll back an object that still exists, use <code>kubectl replace</code>.</p>`}
      ${manifests.length > MAX_LENGTH && html`<p class="notice">This is only the beginning. The download has all manifests.</p>`}
      <${Yaml} text=${manifests} />`}`;
}

/** `rest`: `recover/KEY?REVISION`, as from `recoverLink`, or `recover/KEY?deleted=REVISION`. */
export function Recover({ rest }) {
  const [values, setValues] = useState(() => {
    const [path, query] = rest.slice("recover/".length).split("?");
    const [revision, deleted] = query?.split("deleted=") ?? [];
    return { subject: plain(fromUrl(path)).replace(NAMESPACES, ""), revision, deleted, searches: 0 };
  });
  const onSubmit = (event) => {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target));
    setValues({ ...fields, deleted: fields.subject === values.subject ? values.deleted : undefined, searches: values.searches + 1 });
  };
  const note = "Manifests for kubectl, as the objects were at a time or revision, or else just before their deletion. This writes nothing.";
  return html`
    <${Heading} title="Recover Kubernetes objects" note=${note}><a class="button" href="#/changes">All changes</a><//>
    <form class="fields filter" onSubmit=${onSubmit}>
      <label class="field">Namespace or key<input name="subject" class="key" defaultValue=${values.subject} required autocomplete="off" spellcheck=${false} /></label>
      <${TimeField} label="Time" name="at" />
      <label class="field">Revision<input name="revision" type="number" min="1" defaultValue=${values.revision} /></label>
      <label class="check"><input type="checkbox" name="secrets" /> Include Secrets</label>
      <button class="primary">Show</button>
    </form>
    ${values.subject && html`<${Manifests} key=${values.searches} values=${values} />`}`;
}
