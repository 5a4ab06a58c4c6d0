//! Plans against an API server in memory, and kubectl's words. The interop test
//! `kubernetes_redeployment` has a real server.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_kubernetes::{
    ApiError, ApiErrorKind, ApiRequest, ApiServer, Blueprint, ClusterMatch, LabelSelector, Object,
    ObjectKey, Plan, Resource, StoredSize, compare_cluster, decode,
};
use serde_json::{Value, json};

const SIZE: StoredSize = StoredSize { quota_bytes: 1_000, memory_bytes: 100 };

const NAMESPACE: &str = "/api/v1/namespaces/shop";
const SECRET: &str = "/api/v1/namespaces/shop/secrets/a";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";
/// The resource, version and kind of the deleted objects.
const SHOP: [[&str; 3]; 7] = [
    ["namespaces", "v1", "Namespace"],
    ["persistentvolumeclaims", "v1", "PersistentVolumeClaim"],
    ["secrets", "v1", "Secret"],
    ["controllerrevisions", "apps/v1", "ControllerRevision"],
    ["jobs", "batch/v1", "Job"],
    ["statefulsets", "apps/v1", "StatefulSet"],
    ["validatingwebhookconfigurations", ADMISSION, "ValidatingWebhookConfiguration"],
];

#[derive(Default)]
struct Server {
    objects: BTreeMap<String, Value>,
    requests: usize,
    /// The number of the request whose response is lost, and the error that the client gets.
    lost_response: Option<(usize, ApiErrorKind)>,
    /// Writes to paths with this part fail.
    refused: Option<(&'static str, ApiErrorKind)>,
}

impl Server {
    fn handle(&mut self, url: &str, request: ApiRequest<'_>) -> Result<Value, ApiErrorKind> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let (path, object) = match (request, self.refused) {
            (ApiRequest::Get, _) if path.ends_with("/v1") => {
                return Ok(json!({"resources": SHOP.map(|[name, ..]| json!({"name": name}))}));
            }
            (ApiRequest::Get, _) => {
                return self.objects.get(path).cloned().ok_or(ApiErrorKind::NotFound);
            }
            (_, Some((part, kind))) if path.contains(part) => return Err(kind),
            (ApiRequest::Create(body), _) => {
                let path = format!("{path}/{}", body["metadata"]["name"].as_str().expect("a name"));
                if self.objects.contains_key(&path) {
                    return Err(ApiErrorKind::Conflict);
                }
                let mut object = body.clone();
                object["metadata"]["uid"] = format!("new{path}").into();
                object["metadata"]["managedFields"] =
                    json!([{"manager": query.rsplit('=').next()}]);
                (path, object)
            }
            (ApiRequest::Replace(body), _) => (path.replace("/status", ""), body.clone()),
        };
        let is_idle = object["spec"]["suspend"] == true || object["status"].is_object();
        assert!(object["kind"] != "Job" || is_idle, "the finished Job runs again");
        assert!(!object["metadata"]["ownerReferences"].to_string().contains("old-"));
        if object["spec"]["ttlSecondsAfterFinished"] == 0 && object["status"].is_object() {
            self.objects.remove(&path);
        } else {
            self.objects.insert(path, object.clone());
        }
        Ok(object)
    }

    fn plan(&mut self) -> Result<Plan, ApiError> {
        Plan::new(SHOP.map(blueprint).into(), self)
    }

    /// Returns the reported lines.
    fn recover(&mut self) -> Result<String, ApiError> {
        let mut lines = Vec::new();
        self.plan()?.execute(self, &mut |line| lines.push(line))?;
        Ok(lines.join("\n"))
    }
}

impl ApiServer for Server {
    fn send(&mut self, path: &str, request: ApiRequest<'_>) -> Result<Value, ApiError> {
        self.requests += 1;
        let response = self.handle(path, request);
        let loss = self.lost_response.filter(|(number, _)| *number == self.requests);
        let response = loss.map_or(response, |(_, kind)| Err(kind));
        response.map_err(|kind| ApiError { kind, message: format!("{kind:?}") })
    }

    fn sleep(&mut self, _: Duration) {}
}

fn object(fields: &Value) -> Object {
    decode(fields.to_string().as_bytes()).expect("an object").expect("it is valid")
}

fn blueprint([resource, version, kind]: [&str; 3]) -> Blueprint {
    let name = if kind == "Namespace" { "shop" } else { "a" };
    let namespace = (kind != "Namespace" && version != ADMISSION).then_some("shop");
    let mut fields = json!({"apiVersion": version, "kind": kind, "metadata": {
        "name": name, "namespace": namespace, "uid": format!("old-{kind}"),
        "managedFields": [{"manager": "helm"}],
    }});
    let owners = json!([{"kind": "StatefulSet", "uid": "old-StatefulSet"}]);
    match kind {
        "Job" => fields["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]}),
        "Secret" => fields["data"] = json!({"password": "hunter2"}),
        "ControllerRevision" => fields["metadata"]["ownerReferences"] = owners,
        "PersistentVolumeClaim" => {
            fields["metadata"]["ownerReferences"] = owners;
            fields["spec"]["volumeName"] = "disk".into();
        }
        _ => {}
    }
    let key = ObjectKey { group: None, resource, namespace, name };
    Blueprint::new(key, object(&fields), SIZE).expect("all fields are known")
}

#[test]
fn only_missing_objects_need_space() {
    let mut server = Server::default();
    let count = SHOP.len() as u64;
    let size = StoredSize { quota_bytes: 1_000 * count, memory_bytes: 100 * count };
    assert_eq!(server.plan().unwrap().size(), size);
    server.recover().unwrap();
    assert_eq!(server.plan().unwrap().size(), StoredSize::default());
}

/// RECREATE-3.
#[test]
fn a_recovery_can_be_repeated_after_an_interruption_at_any_request() {
    let mut control = Server::default();
    assert_eq!(control.recover().unwrap().matches("recovered").count(), SHOP.len());
    for object in control.objects.values() {
        assert_eq!(object["metadata"]["managedFields"], json!([{"manager": "helm"}]));
    }
    for number in 1..=control.requests {
        for kind in [ApiErrorKind::Unreachable, ApiErrorKind::Refused] {
            let mut server = Server { lost_response: Some((number, kind)), ..Server::default() };
            assert_eq!(server.recover().is_err(), kind == ApiErrorKind::Unreachable);
            server.recover().unwrap();
            assert_eq!(server.objects, control.objects, "request {number}, {kind:?}");
        }
    }
}

/// RECREATE-1, RECREATE-2.
#[test]
fn an_object_that_appears_after_the_plan_is_not_overwritten() {
    let (mut server, mut lines) = (Server::default(), String::new());
    let mut plan = server.plan().unwrap();
    assert!(server.objects.is_empty());
    let other = json!({"apiVersion": "v1", "data": {"password": "hunter3"}});
    server.objects.insert(SECRET.into(), other.clone());
    plan.execute(&mut server, &mut |line| lines += &line).unwrap();
    assert_eq!(server.objects[SECRET], other);
    assert!(lines.contains("differs in data.password") && !lines.contains("hunter"), "{lines}");
}

#[test]
fn endless_conflicts_end_the_run_and_the_other_client_keeps_its_fields() {
    let mut server =
        Server { refused: Some((SECRET, ApiErrorKind::Conflict)), ..Server::default() };
    assert!(server.recover().unwrap().contains("another client keeps changing it"));
    let managers = &mut server.objects.get_mut(SECRET).unwrap()["metadata"]["managedFields"];
    managers.as_array_mut().unwrap().push(json!({"manager": "other"}));
    server.refused = None;
    server.recover().unwrap();
    let expected = json!([{"manager": "helm"}, {"manager": "other"}]);
    assert_eq!(server.objects[SECRET]["metadata"]["managedFields"], expected);
}

#[test]
fn a_refused_claim_holds_back_stateful_sets_and_webhooks() {
    let mut server =
        Server { refused: Some(("claims", ApiErrorKind::Refused)), ..Server::default() };
    let lines = server.recover().unwrap();
    assert_eq!(lines.matches("blocked by persistentvolumeclaim/a").count(), 2, "{lines}");
    assert!(lines.contains("recovered secret/a -n shop"), "{lines}");
}

#[test]
fn a_webhook_is_not_created_while_its_server_is_blocked() {
    let mut server = Server::default();
    let terminating = json!({"metadata": {"deletionTimestamp": "now"}});
    server.objects.insert(NAMESPACE.into(), terminating);
    let lines = server.recover().unwrap();
    assert!(lines.contains("blocked by namespace/shop"), "{lines}");
    assert_eq!(server.objects.len(), 1);
}

#[test]
fn only_an_equal_uid_shows_that_the_cluster_is_the_same() {
    use ClusterMatch::{Other, Same, Unknown};
    let origin = ["kube-system", "shop"].map(|name| (name.to_owned(), "ours".to_owned())).into();
    // `None`: the user may not read it.
    for (system, shop, expected) in [
        (Some("ours"), Some("theirs"), Same),
        (Some("theirs"), Some("ours"), Other),
        (None, Some("ours"), Same),
        (None, Some("theirs"), Unknown),
        (None, Some(""), Unknown),
    ] {
        let mut server = Server::default();
        for (path, uid) in [("/api/v1/namespaces/kube-system", system), (NAMESPACE, shop)] {
            server.objects.insert(path.into(), json!({"metadata": {"uid": uid}}));
        }
        server.lost_response = system.is_none().then_some((1, ApiErrorKind::Refused));
        assert_eq!(compare_cluster(&origin, &mut server).unwrap(), expected, "{system:?} {shop:?}");
    }
    assert_eq!(compare_cluster(&BTreeMap::new(), &mut Server::default()).unwrap(), Unknown);
}

#[test]
fn a_stateful_set_without_its_claim_is_counted() {
    let set = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "a", "namespace": "shop"},
        "spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]},
    });
    let key = ObjectKey::parse("/registry", b"/registry/statefulsets/shop/a").unwrap();
    let mut server = Server::default();
    for expected in [1, 0] {
        let objects = vec![blueprint(SHOP[0]), Blueprint::new(key, object(&set), SIZE).unwrap()];
        assert_eq!(Plan::new(objects, &mut server).unwrap().sets_without_data(), expected);
        server.objects.insert(format!("{NAMESPACE}/persistentvolumeclaims/data-a-0"), json!({}));
    }
}

#[test]
fn a_job_that_expires_at_once_does_not_fail_the_recovery() {
    let job = object(&json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "a", "namespace": "shop"},
        "spec": {"ttlSecondsAfterFinished": 0},
        "status": {"conditions": [{"type": "Complete", "status": "True"}]},
    }));
    let key = ObjectKey::parse("/registry", b"/registry/jobs/shop/a").unwrap();
    let objects =
        vec![blueprint(SHOP[0]), Blueprint::new(key, job, SIZE).unwrap(), blueprint(SHOP[6])];
    let (mut server, mut lines) = (Server::default(), String::new());
    let mut plan = Plan::new(objects, &mut server).unwrap();
    plan.execute(&mut server, &mut |line| lines += &line).unwrap();
    assert!(lines.contains("already deleted again"), "{lines}");
    assert_eq!(plan.pending(), 0, "{lines}");
}

#[test]
fn the_plan_names_what_will_not_work() {
    let webhook = json!({"clientConfig": {"service": {"namespace": "shop", "name": "hook"}}});
    let volume = |uid| json!({"spec": {"claimRef": {"uid": uid}}});
    let webhooks = format!("/apis/{ADMISSION}/mutatingwebhookconfigurations");
    for (path, state, expected) in [
        (
            NAMESPACE,
            json!({"metadata": {"deletionTimestamp": "now"}}),
            "namespace/shop is terminating",
        ),
        (NAMESPACE, json!({}), "its volume is gone"),
        (
            "/api/v1/persistentvolumes/disk",
            volume("old-PersistentVolumeClaim"),
            "kubectl patch pv disk",
        ),
        ("/api/v1/persistentvolumes/disk", volume("other"), "another claim has taken"),
        (&webhooks, json!({"items": [{"webhooks": [webhook]}]}), "service/hook -n shop is missing"),
    ] {
        let mut server = Server { objects: [(path.into(), state)].into(), ..Server::default() };
        let plan = server.plan().unwrap().to_string();
        assert!(plan.contains(expected), "{plan}");
    }
    let objects = [SHOP[2], SHOP[0], ["cats", "x.io/v1", "Cat"]].map(blueprint);
    let plan = Plan::new(objects.into(), &mut Server::default()).unwrap().to_string();
    assert!(plan.contains("shop is missing") && plan.contains("does not serve cats"), "{plan}");
}

#[test]
fn resources_have_the_names_that_kubectl_accepts() {
    let cases = [
        ("deployments/a/b", "deploy Deployment deployments.apps deployments.v1.apps"),
        ("services/specs/a/b", "svc service services"),
        ("services/endpoints/a/b", "ep endpoints"),
        ("ingress/a/b", "ingress ingresses.networking.k8s.io"),
        ("apiextensions.k8s.io/customresourcedefinitions/b", "crd"),
        ("x.io/services/a/b", "service.x.io services.v1beta1.x.io"),
        ("x.io/policies/b", "policy policies policies.x.io"),
    ];
    for (path, expected) in cases {
        let key = format!("/registry/{path}");
        let key = ObjectKey::parse("/registry", key.as_bytes()).unwrap();
        let words = cases.iter().flat_map(|(_, words)| words.split(' '));
        let words: Vec<_> = words.filter(|word| Resource::new(word).matches(key)).collect();
        assert_eq!(words.join(" "), expected);
        assert!(Resource::new(key.kubectl_name().trim_end_matches("/b")).matches(key));
    }
}

#[test]
fn selectors_have_the_syntax_of_kubectl() {
    let pod =
        object(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": "1"}}}));
    for (selectors, expected) in [
        ("a=1;a == 1;a;!b;b!=1;a in (2, 1),b notin (1)", Some(true)),
        ("a=2;a=;b;!a;a!=1;a notin (1,2);a,b", Some(false)),
        (";a,;=1;a in (1;a on (1);a>1;a b", None),
    ] {
        for text in selectors.split(';') {
            let selector = text.parse::<LabelSelector>().ok();
            assert_eq!(selector.map(|selector| selector.matches(&pod)), expected, "{text}");
        }
    }
}
