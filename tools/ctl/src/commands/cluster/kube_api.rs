//! Requests to the Kubernetes API server, with the service account of this pod.
//!
//! Each request names one object, so that a Role can restrict it to one release.

use std::error::Error;
use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_net::tls::Pem;
use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::{Value, json};

use super::pods::Pod;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A `StatefulSet` whose controller has seen its latest change.
pub(super) struct StatefulSet {
    pub name: String,
    pub size: u64,
    /// Kubernetes' name of the template that new pods get.
    revision: String,
    /// Whether all its pods are ready and have that template.
    pub is_rolled_out: bool,
}

pub(super) struct KubeApi {
    client: Client,
    url: String,
    namespace: String,
}

impl KubeApi {
    pub(super) fn in_cluster() -> Result<Self, Failure> {
        let variable = |name| std::env::var(name).map_err(|error| failure(name, &error));
        let mut host = variable("KUBERNETES_SERVICE_HOST")?;
        if host.contains(':') {
            host = format!("[{host}]");
        }
        let builder = Client::builder().no_proxy().timeout(REQUEST_TIMEOUT);
        let authorities = Pem::parse(read_account("ca.crt")?.as_bytes()).certificates();
        let authorities = authorities.map_err(|error| failure("ca.crt", &error))?;
        let authorities: Result<Vec<_>, _> =
            authorities.iter().map(|der| Certificate::from_der(der)).collect();
        let client = authorities.and_then(|all| builder.tls_certs_only(all).build());
        Ok(Self {
            client: client.map_err(|error| failure("ca.crt", &error))?,
            url: format!("https://{host}:{}", variable("KUBERNETES_SERVICE_PORT")?),
            namespace: read_account("namespace")?,
        })
    }

    /// Returns `None` if it does not exist. Fails until its controller has seen its latest change.
    pub(super) async fn stateful_set(&self, name: &str) -> Result<Option<StatefulSet>, Failure> {
        let path = format!("apis/apps/v1/namespaces/{}/statefulsets/{name}", self.namespace);
        let object = self.send(Method::GET, &path, String::new()).await?;
        if object.is_null() {
            return Ok(None);
        }
        let status = &object["status"];
        let is_current = status["observedGeneration"] == object["metadata"]["generation"];
        match (status["updateRevision"].as_str(), object["spec"]["replicas"].as_u64()) {
            (Some(revision), Some(size)) if is_current => {
                let counts = ["replicas", "readyReplicas", "updatedReplicas"];
                Ok(Some(StatefulSet {
                    name: name.to_owned(),
                    size,
                    revision: revision.to_owned(),
                    is_rolled_out: counts.iter().all(|count| status[count] == size),
                }))
            }
            _ => Err(Failure::error(format!("Kubernetes has not updated {name} yet"))),
        }
    }

    /// Returns the first `count` pods of a `StatefulSet`, including missing ones.
    pub(super) async fn pods(&self, set: &StatefulSet, count: u64) -> Result<Vec<Pod>, Failure> {
        let mut pods = Vec::new();
        for name in (0..count).map(|ordinal| format!("{}-{ordinal}", set.name)) {
            let object = self.send(Method::GET, &self.pod_path(&name), String::new()).await?;
            pods.push(parse_pod(name, &object, &set.revision));
        }
        Ok(pods)
    }

    /// Fails if the pod has changed since it was read: it may have become ready.
    pub(super) async fn delete(&self, pod: &Pod) -> Result<(), Failure> {
        let preconditions = json!({"uid": pod.uid, "resourceVersion": pod.resource_version});
        let body = json!({"preconditions": preconditions}).to_string();
        self.send(Method::DELETE, &self.pod_path(&pod.name), body).await.map(drop)
    }

    fn pod_path(&self, name: &str) -> String {
        format!("api/v1/namespaces/{}/pods/{name}", self.namespace)
    }

    /// Returns null for an object that does not exist.
    async fn send(&self, method: Method, path: &str, body: String) -> Result<Value, Failure> {
        let request = self.client.request(method, format!("{}/{path}", self.url));
        let request = request.header("content-type", "application/json");
        // Kubernetes rotates the token.
        let request = request.bearer_auth(read_account("token")?).body(body);
        let failed = |error: reqwest::Error| failure("Kubernetes", &error);
        let response = request.send().await.map_err(failed)?;
        let status = response.status();
        let body = response.text().await.map_err(failed)?;
        if status == StatusCode::NOT_FOUND {
            Ok(Value::Null)
        } else if status.is_success() {
            serde_json::from_str(&body).map_err(|error| failure(path, &error))
        } else {
            Err(Failure::error(format!("Kubernetes: {status}: {body}")))
        }
    }
}

fn parse_pod(name: String, object: &Value, new_revision: &str) -> Pod {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let list = |path| object.pointer(path).and_then(Value::as_array).into_iter().flatten();
    let metadata = &object["metadata"];
    let is_ready = list("/status/conditions")
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let is_terminating = !metadata["deletionTimestamp"].is_null();
    let revision = metadata["labels"]["controller-revision-hash"].as_str();
    Pod {
        name,
        uid: text(&metadata["uid"]),
        resource_version: text(&metadata["resourceVersion"]),
        is_outdated: revision.is_some_and(|revision| revision != new_revision),
        is_ready: is_ready && !is_terminating,
        is_terminating,
        has_persistent_volume: list("/spec/volumes")
            .any(|volume| volume["name"] == "data" && volume["persistentVolumeClaim"].is_object()),
    }
}

fn read_account(file: &str) -> Result<String, Failure> {
    let path = format!("{SERVICE_ACCOUNT}/{file}");
    std::fs::read_to_string(&path).map_err(|error| failure(&path, &error))
}

/// Includes the causes, which reqwest leaves out of its messages.
fn failure(subject: &str, error: &(dyn Error + 'static)) -> Failure {
    let causes = std::iter::successors(Some(error), |error| (*error).source());
    let causes: Vec<_> = causes.map(ToString::to_string).collect();
    Failure::error(format!("{subject}: {}", causes.join(": ")))
}
