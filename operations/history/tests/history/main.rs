//! Changes and recoveries, read from a store in memory.

mod joining;
mod periods;
mod revisions;
mod scan;

use std::borrow::Cow;

use quorate_history::{
    InvalidSelection, ObjectPattern, Query, Recovery, Revisions, Source, TooLarge,
};
use quorate_proto::inspect::{
    Gap, Moment, RecoverRequest, RecoverResponse, RevisionsRequest, RevisionsResponse,
};
use quorate_store::auth::Rights;
use quorate_store::command::{Blob, DeleteRange, Put, RequestId};
use quorate_store::{
    BytesError, ClusterTime, Command, KeyRange, LogPosition, Operation, Requester, Revision, Store,
    UnixMs, ValueAt, Values,
};
use serde_json::{Value, json};

/// A store that has written revision `n` at the time `10 * n`.
#[derive(Default)]
struct Cluster(Store);

impl Values for Cluster {
    fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        unreachable!("unsynced values stay in memory")
    }
}

impl Cluster {
    fn apply(&mut self, operation: Operation) -> i64 {
        self.apply_at(UnixMs(10 * self.0.revision().next().get()), operation)
    }

    fn apply_at(&mut self, wall: UnixMs, operation: Operation) -> i64 {
        let command = Command {
            format: quorate_store::command::FORMAT,
            id: RequestId::default(),
            time: ClusterTime(0),
            wall,
            requester: Requester::default(),
            operation,
        };
        let position = LogPosition::unsynced(0);
        self.0.apply(command, position, &Self::default()).expect("no value is read");
        self.0.revision().to_wire()
    }

    fn put(&mut self, key: &str, value: impl ToString) -> i64 {
        self.apply(Operation::Put(put(key, value)))
    }

    /// Deletes all keys with a prefix.
    fn delete(&mut self, prefix: &str) -> i64 {
        self.apply(deletion(prefix))
    }

    fn compact(&mut self, revision: i64) {
        self.apply(Operation::Compact { revision });
        while self.0.purge(1_000) {}
    }

    fn revision_pages(&self, mut request: RevisionsRequest) -> Vec<RevisionsResponse> {
        let source = Source::of(&self.0, self);
        let mut pages = Vec::new();
        while pages.is_empty() || request.next_revision > 0 {
            let mut revisions = Revisions::new(&request);
            while revisions.add(revisions.read(source, Rights::ALL).expect("values in memory")) {}
            let page = revisions.finish();
            request.next_revision = page.next_revision;
            pages.push(page);
        }
        pages
    }

    fn try_recover(&self, request: &RecoverRequest) -> Result<RecoverResponse, TooLarge> {
        self.query(request, Query::default())
    }

    fn query(&self, request: &RecoverRequest, query: Query) -> Result<RecoverResponse, TooLarge> {
        let mut recovery = Recovery::with_query(request, query).expect("a valid selection");
        if let Some(at) = request.at {
            recovery.read_at(Revision::from_wire(at.revision).expect("a revision"));
        }
        while recovery
            .add(recovery.read(Source::of(&self.0, self)).expect("values are in memory"))?
        {}
        recovery.finish()
    }

    fn recover(&self, request: &RecoverRequest) -> RecoverResponse {
        self.try_recover(request).expect("within the limit")
    }
}

fn deletion(prefix: &str) -> Operation {
    let range = KeyRange::from_parts(prefix.to_owned().into(), format!("{prefix}~").into());
    Operation::DeleteRange(DeleteRange { range, prev_kv: false })
}

fn revision(revision: i64) -> Option<Moment> {
    Some(Moment { revision, time: 0 })
}

fn time(time: u64) -> Option<Moment> {
    Some(Moment { revision: 0, time })
}

fn put(key: &str, value: impl ToString) -> Put {
    Put {
        key: key.to_owned().into(),
        value: Blob { at: 1, ..Blob::new(value.to_string().into()) },
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn object(kind: &str, spec: impl Into<Value>) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "a"}, "spec": spec.into()})
}

fn terminating(kind: &str) -> Value {
    let mut object = object(kind, "terminating");
    object["metadata"]["deletionTimestamp"] = "now".into();
    object
}

const NAMESPACE: &str = "/registry/namespaces/shop";
const DEPLOYMENT: &str = "/registry/deployments/shop/web";
const DEFINITION: &str = "/registry/apiextensions.k8s.io/customresourcedefinitions/cats.x.io";

fn shop() -> RecoverRequest {
    RecoverRequest { namespace: "shop".into(), ..RecoverRequest::default() }
}

fn named(key: &'static str) -> RecoverRequest {
    RecoverRequest { keys: vec![key.into()], ..RecoverRequest::default() }
}

/// The keys of the manifests, without the root.
fn printed(response: &RecoverResponse) -> Vec<&str> {
    let lines = response.manifests.lines();
    let keys = lines.filter_map(|line| line.strip_prefix("# /registry/")?.split(',').next());
    keys.collect()
}

fn notes(response: &RecoverResponse) -> String {
    let notes = response.notes.iter();
    let lines =
        notes.map(|note| format!("{} {} {}\n", note.is_error, note.key.escape_ascii(), note.text));
    lines.collect()
}

/// RECOVER-1, RECOVER-2, RECOVER-3.
#[test]
fn a_namespace_returns_with_what_was_deleted_with_it() {
    let mut cluster = Cluster::default();
    let mut pod = object("Pod", "live");
    pod["metadata"]["ownerReferences"] = json!([{"controller": true}]);
    for (key, value) in [
        (NAMESPACE, object("Namespace", "live")),
        (DEFINITION, object("CustomResourceDefinition", "live")),
        (DEPLOYMENT, object("Deployment", "old")),
        (DEPLOYMENT, object("Deployment", "live")),
        ("/registry/x.io/cats/shop/tom", object("Cat", "live")),
        ("/registry/configmaps/shop/obsolete", object("ConfigMap", "old")),
        ("/registry/configmaps/other/a", object("ConfigMap", "other")),
        ("/registry/secrets/shop/plain", object("Secret", "live")),
        ("/registry/pods/shop/web-1", pod),
    ] {
        cluster.put(key, value);
    }
    cluster.put("/registry/secrets/shop/sealed", "k8s:enc:kms:v2:vault:");
    cluster.delete("/registry/configmaps/shop/obsolete");
    cluster.put(NAMESPACE, terminating("Namespace"));
    cluster.put(DEPLOYMENT, terminating("Deployment"));
    cluster.put(DEPLOYMENT, terminating("Deployment"));
    cluster.delete("/registry/");

    let response = cluster.recover(&shop());
    let definition = &DEFINITION["/registry/".len()..];
    let expected = ["namespaces/shop", definition, "deployments/shop/web", "x.io/cats/shop/tom"];
    assert_eq!(printed(&response), expected);
    assert_eq!(response.manifests.matches("spec: live").count(), 3);
    assert_eq!((response.objects, response.generated), (4, 1));
    for part in [
        "false /registry/secrets/shop/plain skipped: Secrets",
        "true /registry/secrets/shop/sealed cannot be recovered: encrypted",
        "apply the manifests a second time",
        "skipped 1 of its objects",
    ] {
        assert!(notes(&response).contains(part), "{}", notes(&response));
    }
    let expected = ["namespaces/shop", "deployments/shop/web"];
    assert_eq!(printed(&cluster.recover(&named(DEPLOYMENT))), expected);

    // A second run adds only what is still missing.
    for key in [NAMESPACE, DEFINITION, DEPLOYMENT] {
        cluster.put(key, object("W", "new"));
    }
    let response = cluster.recover(&RecoverRequest { with_secrets: true, ..shop() });
    assert_eq!(printed(&response), ["secrets/shop/plain", "x.io/cats/shop/tom"]);
    assert!(notes(&response).contains("shop/web skipped because it was recreated"));
    let response = cluster.recover(&named(DEPLOYMENT));
    assert_eq!(printed(&response), ["deployments/shop/web"]);
    assert!(notes(&response).contains("will modify the new object"));
}

/// RECOVER-1.
#[test]
fn a_terminating_version_is_printed_only_if_no_other_is_left() {
    let mut cluster = Cluster::default();
    let live = cluster.put(DEPLOYMENT, object("Deployment", "live"));
    let ending = cluster.put(DEPLOYMENT, terminating("Deployment"));
    let at = |at| RecoverRequest { at: revision(at), ..shop() };
    for moment in [live, ending] {
        assert!(cluster.recover(&at(moment)).manifests.contains("spec: live"));
    }
    let response = cluster.recover(&RecoverRequest { at: revision(1), ..named(DEPLOYMENT) });
    assert!(
        notes(&response)
            .starts_with("true /registry/deployments/shop/web the object did not exist")
    );

    let last = (0..1_000).map(|_| cluster.put(DEPLOYMENT, terminating("Deployment"))).last();
    assert!(notes(&cluster.recover(&at(last.unwrap()))).contains("already terminating"));
    assert!(cluster.recover(&shop()).manifests.contains("spec: live"));
    cluster.delete(DEPLOYMENT);
    cluster.compact(ending);
    let response = cluster.recover(&shop());
    assert!(!response.manifests.contains("deletionTimestamp") && response.objects == 1);
    assert!(notes(&response).contains("already terminating"));
}

#[test]
fn a_recovery_spans_many_steps_and_is_refused_beyond_its_limit() {
    let mut cluster = Cluster::default();
    let key = |number| format!("/registry/configmaps/shop/{number}");
    (0..20_000).for_each(|number| _ = cluster.put(&key(number), object("ConfigMap", 1)));
    let at = revision(cluster.delete("/registry/") - 1);
    for request in [shop(), RecoverRequest { at, ..shop() }] {
        assert_eq!(cluster.recover(&request).objects, 20_000);
    }
    let large = format!("k8s:enc:{}", "a".repeat(1 << 20));
    (0..200).for_each(|number| _ = cluster.put(&key(number), &large));
    cluster.delete("/registry/");
    let error = cluster.try_recover(&shop()).expect_err("too large");
    assert!(error.to_string().contains("narrow the selection"), "{error}");
}

#[test]
fn a_selection_must_name_objects_below_the_root() {
    let error = |request: RecoverRequest| Recovery::new(&request).err();
    assert_eq!(error(RecoverRequest::default()), Some(InvalidSelection::Empty));
    let both = RecoverRequest { at: revision(2), since: time(1), ..shop() };
    assert_eq!(error(both), Some(InvalidSelection::TwoMoments));
    assert!(error(named("/a/pods/shop/web")).is_some());
    assert_eq!(error(RecoverRequest { root: "/a/".into(), ..named("/a/pods/shop/web") }), None);
    assert!(error(named("/registry/pods/")).is_some());
    assert_eq!(error(RecoverRequest { is_prefix: true, ..named("/registry/pods/") }), None);
}

/// RECOVER-3.
#[test]
fn a_compaction_during_the_deletion_of_a_namespace_is_an_error() {
    let mut cluster = Cluster::default();
    cluster.put(NAMESPACE, object("Namespace", "live"));
    cluster.put(DEPLOYMENT, object("Deployment", "live"));
    cluster.put(NAMESPACE, terminating("Namespace"));
    let revision = cluster.delete(DEPLOYMENT);
    cluster.compact(revision);
    cluster.delete(NAMESPACE);
    let notes = notes(&cluster.recover(&shop()));
    assert!(
        notes.contains("true /registry/namespaces/shop this object's deletion began before"),
        "{notes}"
    );
}

#[test]
fn a_namespace_narrows_prefixes_and_an_account_precedes_its_token() {
    let mut cluster = Cluster::default();
    for key in ["secrets/bank/a", "secrets/shop/a", "serviceaccounts/shop/a", "pods/shop/a"] {
        cluster.put(&format!("/registry/{key}"), object("W", 1));
    }
    cluster.delete("/registry/");
    let (keys, is_prefix) = (vec!["/registry/se".into()], true);
    let response = cluster.recover(&RecoverRequest { keys, is_prefix, ..shop() });
    assert_eq!(printed(&response), ["serviceaccounts/shop/a", "secrets/shop/a"]);
}

fn owned(kind: &str) -> Value {
    let mut object = object(kind, "live");
    object["metadata"]["ownerReferences"] = json!([{"controller": true}]);
    object
}

/// Deletes `key` and, meanwhile, 300 cats. Returns the revision at which it began to terminate.
fn delete_with_cats(cluster: &mut Cluster, key: &str) -> i64 {
    let cat = |name: &str| format!("/registry/x.io/cats/shop/{name}");
    cluster.put(key, object("W", "live"));
    for name in (100..400).map(|number| number.to_string()).chain(["early".into()]) {
        cluster.put(&cat(&name), object("Cat", "live"));
    }
    cluster.put(&cat("owned"), owned("Cat"));
    cluster.put("/registry/x.io/dogs/bank/a", object("Dog", "live"));
    cluster.delete(&cat("early"));
    let beginning = cluster.put(key, terminating("W"));
    cluster.delete(&cat("10"));
    cluster.delete("/registry/x.io/");
    cluster.delete(key);
    beginning
}

/// RECOVER-4.
#[test]
fn a_definition_or_namespace_alone_names_what_was_deleted_with_it() {
    for (key, flag) in
        [(DEFINITION, "--prefix /registry/x.io/cats/"), (NAMESPACE, "--namespace shop")]
    {
        let mut cluster = Cluster::default();
        delete_with_cats(&mut cluster, key);
        cluster.put("/registry/x.io/cats/shop/100", object("Cat", "new"));
        let response = cluster.recover(&named(key));
        let names = [101, 102, 103].map(|name| format!("/registry/x.io/cats/shop/{name}"));
        let expected = format!(
            "false {key} some objects were deleted along with this one but are not selected: 299 \
             ({}, …). To recover them, use {flag}\n",
            names.join(", ")
        );
        assert_eq!((response.objects, notes(&response)), (1, expected));
    }
}

/// RECOVER-4.
#[test]
fn a_moment_within_a_deletion_names_what_was_gone_already() {
    let cats = RecoverRequest { is_prefix: true, ..named("/registry/x.io/cats/") };
    for (key, request) in [(DEFINITION, cats), (NAMESPACE, shop())] {
        let mut cluster = Cluster::default();
        let beginning = delete_with_cats(&mut cluster, key);
        let notes_at = |cluster: &Cluster, at| {
            notes(&cluster.recover(&RecoverRequest { at: revision(at), ..request.clone() }))
        };
        let text = notes_at(&cluster, beginning + 1);
        for part in [
            format!(
                "{key} this object was being deleted at that time, so some of its dependents \
                are missing: 10 (/reg"
            ),
            format!("To recover them all, use --at {}\n", beginning - 1),
        ] {
            assert!(text.contains(&part), "{text}");
        }
        assert!(!notes_at(&cluster, beginning - 1).contains("missing"));
        cluster.compact(beginning + 1);
        assert!(notes_at(&cluster, beginning + 1).contains("dependents may be missing"));
    }
}

/// RECOVER-3.
#[test]
fn a_secret_that_a_controller_owns_is_named() {
    let mut cluster = Cluster::default();
    cluster.put("/registry/secrets/shop/password", owned("Secret"));
    cluster.put("/registry/pods/shop/web-1", owned("Pod"));
    cluster.delete("/registry/");
    let response = cluster.recover(&shop());
    assert_eq!((response.generated, response.notes.len()), (2, 1));
    assert!(notes(&response).contains("shop/password skipped because a controller owns it"));
}

/// RECOVER-3.
#[test]
fn a_compaction_between_deletions_is_named_unless_the_namespace_was_deleted_later() {
    let mut cluster = Cluster::default();
    cluster.put("/registry/namespaces/shop", object("Namespace", 0));
    let mut delete = |name: &str| {
        let key = format!("/registry/configmaps/shop/{name}");
        cluster.put(&key, object("ConfigMap", 0));
        cluster.delete(&key)
    };
    let (early, _) = (delete("early"), delete("late"));
    assert_eq!(cluster.recover(&shop()).gaps, []);
    cluster.compact(early);
    let gap = Gap { first_revision: 0, last_revision: early };
    let response = cluster.recover(&shop());
    assert_eq!(printed(&response), ["configmaps/shop/late"]);
    assert_eq!(response.gaps, [gap]);
    cluster.delete("/registry/namespaces/shop");
    assert_eq!(cluster.recover(&shop()).gaps, []);
}

#[test]
fn an_object_that_was_deleted_twice_names_the_earlier_deletion() {
    let (mut cluster, key) = (Cluster::default(), "/registry/configmaps/shop/a");
    for spec in ["real", "temporary"] {
        cluster.put(key, object("ConfigMap", spec));
        cluster.delete(key);
    }
    let response = cluster.recover(&named(key));
    assert!(response.manifests.contains("temporary"));
    assert!(notes(&response).contains("revision 3: for that one, use --at 2"));
}

/// RECOVER-5.
#[test]
fn a_release_returns_as_it_was_before_its_uninstallation() {
    let mut cluster = Cluster::default();
    let record = "/registry/secrets/shop/sh.helm.release.v1.web.v2";
    let with_status = |status| {
        let labels = json!({"owner": "helm", "name": "web", "status": status});
        let metadata = json!({"namespace": "shop", "labels": labels});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata})
    };
    for (name, namespace) in [("current", "shop"), ("pruned", "shop"), ("other", "bank")] {
        let mut role = object("ClusterRole", 1);
        role["metadata"]["annotations"] = json!({
            "meta.helm.sh/release-name": "web",
            "meta.helm.sh/release-namespace": namespace,
        });
        cluster.put(&format!("/registry/clusterroles/{name}"), role);
    }
    cluster.put(record, with_status("deployed"));
    cluster.delete("/registry/clusterroles/pruned");
    cluster.put(record, with_status("uninstalling"));
    cluster.delete("/registry/");
    let request = RecoverRequest { with_secrets: true, ..shop() };
    let query = Query { release: Some("web".into()), ..Query::default() };
    let response = cluster.query(&request, query).unwrap();
    assert_eq!(printed(&response), ["clusterroles/current", &record["/registry/".len()..]]);
    assert!(response.manifests.contains("status: deployed"));
    assert!(notes(&cluster.recover(&request)).contains("use --release web -n shop"));
}

#[test]
fn objects_are_selected_in_the_words_of_kubectl() {
    let mut cluster = Cluster::default();
    delete_with_cats(&mut cluster, DEFINITION);
    for key in [DEPLOYMENT, "/registry/deployments/bank/web", "/registry/y.io/cats/shop/100"] {
        cluster.put(key, object("W", 1));
        cluster.delete(key);
    }
    for (words, objects, note) in [
        (&["deploy", "web"][..], 1, ""),
        (&["deployments"], 1, ""),
        (&["deployment/web", "svc/web"], 1, "true svc/web no deletion"),
        (&["crd/cats.x.io"], 301, "skipped 1 of its objects"),
        (&["cat.x.io/early"], 2, ""),
        (&["cat/100"], 3, "true cat/100 the resource type is ambiguous"),
    ] {
        let query = Query { objects: ObjectPattern::parse_all(words).unwrap(), ..Query::default() };
        let response = cluster.query(&shop(), query).unwrap();
        assert_eq!(response.objects, objects, "{words:?}");
        assert!(notes(&response).contains(note), "{}", notes(&response));
    }
    for words in [&["pod/"][..], &["pods/shop/a"], &["pod/a", "b"], &["pod", "svc/a"]] {
        assert!(ObjectPattern::parse_all(words).is_none(), "{words:?}");
    }
}

#[test]
fn a_recovery_with_apply_names_its_oldest_deletion() {
    let mut cluster = Cluster::default();
    let keys = ["/registry/secrets/shop/a", "/registry/configmaps/shop/a"];
    for (key, kind) in keys.into_iter().zip(["Secret", "ConfigMap"]) {
        let mut value = object(kind, 1);
        value["metadata"]["namespace"] = "shop".into();
        cluster.put(key, value);
        cluster.delete(key);
    }
    let request = RecoverRequest { namespace: "shop".into(), ..RecoverRequest::default() };
    let query = Query { is_for_apply: true, ..Query::default() };
    let notes = cluster.query(&request, query).unwrap().notes;
    assert_eq!(notes[0].key, keys[0]);
    assert!(notes[0].text.contains("starting with this one"), "{notes:?}");
}

#[test]
fn a_namespace_has_a_note_only_while_it_is_terminating() {
    let mut cluster = Cluster::default();
    let object = |metadata| json!({"apiVersion": "v1", "kind": "Thing", "metadata": metadata});
    cluster.put("/registry/namespaces/shop", object(json!({})));
    cluster.put("/registry/configmaps/shop/a", object(json!({})));
    cluster.put("/registry/namespaces/shop", object(json!({"deletionTimestamp": "now"})));
    let keys = vec!["/registry/configmaps/shop/a".into()];
    let request = RecoverRequest { keys, ..RecoverRequest::default() };
    for (prefix, expected) in [("/registry/configmaps/", true), ("/registry/namespaces/", false)] {
        cluster.delete(prefix);
        let mut recovery = Recovery::new(&request).unwrap();
        while recovery.add(recovery.read(Source::of(&cluster.0, &cluster)).unwrap()).unwrap() {}
        let notes = recovery.finish().unwrap().notes;
        assert_eq!(notes.iter().any(|note| note.text.contains("still terminating")), expected);
    }
}
