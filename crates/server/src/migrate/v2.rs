//! Reads the v2 store of etcd over HTTP. It is separate from the v3 keys, has its own indexes, and is not in a snapshot.

use std::collections::BTreeMap;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use quorate_proto::mirrorpb::{EndRequest, V2Node};
use serde_json::Value;

use super::Stop;
use super::source::Source;
use super::target::Target;
use crate::config::Migrate;
use crate::util::note;

const ROOT: &str = "/v2/keys/?quorum=true";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/');

pub(super) async fn is_etcd_2(source: &Source, command: &Migrate) -> Result<bool, Stop> {
    if command.without_v2 {
        return Ok(false);
    }
    let version = get(source, "/version").await?.json().unwrap_or_default();
    let version = version["etcdserver"].as_str();
    Ok(version.is_some_and(|version| version.starts_with("2.")))
}

pub(super) async fn cluster_id(source: &Source) -> Result<u64, Stop> {
    get(source, ROOT).await?.number("x-etcd-cluster-id", 16)
}

/// Refuses a cut-over that would leave v2 keys behind without the operator's consent, or copy them without their users.
pub(super) async fn check(source: &Source, command: &Migrate) -> Result<(), Stop> {
    if command.without_v2 {
        return Ok(());
    }
    let root = get(source, ROOT).await?;
    if root.status == 404 && !command.with_v2 {
        return Ok(());
    }
    let has_auth = get(source, "/v2/auth/enable").await?.json()?["enabled"] == true;
    let problem = if has_auth {
        "etcd has authentication for v2, whose users cannot be copied: disable it, or use --without-v2 or `quorate util import`"
    } else if !command.with_v2 && root.json()?["node"]["nodes"].is_array() {
        "etcd has keys of the v2 API: --cut-over needs --with-v2 or --without-v2"
    } else {
        note(
            "etcd does not list v2 keys whose names begin with `_`: they are copied only if --v2-hidden names them",
        );
        return Ok(());
    };
    if command.cut_over {
        return Err(Stop::Fail(problem.to_owned()));
    }
    note(problem);
    Ok(())
}

/// Ends the mirror with all listed nodes, and those at and below the `hidden` paths.
pub(super) async fn copy_and_end(
    source: &Source,
    target: &Target,
    hidden: &[String],
) -> Result<(), Stop> {
    let last_index = async || get(source, ROOT).await?.number("x-etcd-index", 10);
    let first = last_index().await?;
    let mut nodes = BTreeMap::new();
    for path in hidden.iter().map(String::as_str).chain(["/"]) {
        let path = utf8_percent_encode(path.trim_start_matches('/'), ESCAPED);
        let path = format!("/v2/keys/{path}?quorum=true&recursive=true");
        collect(&get(source, &path).await?.json()?["node"], &mut nodes);
    }
    let count = nodes.len();
    let request = EndRequest {
        v2_index: last_index().await?,
        v2_nodes: nodes.into_values().collect(),
        ..EndRequest::default()
    };
    target.end(request).await?;
    note(format_args!(
        "copied {count} keys and directories of the v2 API, as of index {first}"
    ));
    if last_index().await.ok() != Some(first) {
        note(
            "warning: v2 keys of etcd may have been written or have expired since then; these changes are not copied",
        );
    }
    Ok(())
}

/// Adds a node and all below it, in the order of their creation.
fn collect(node: &Value, nodes: &mut BTreeMap<(Option<u64>, Bytes), V2Node>) {
    let text = |name: &str| Bytes::from(node[name].as_str().unwrap_or_default().to_owned());
    let copy = V2Node {
        path: text("key"),
        is_dir: node["dir"] == true,
        value: text("value"),
        // A node that is due has no positive TTL.
        ttl: node["ttl"]
            .as_u64()
            .unwrap_or(node["expiration"].is_string().into()),
    };
    if copy.path.len() > 1 {
        nodes.insert((node["createdIndex"].as_u64(), copy.path.clone()), copy);
    }
    for child in node["nodes"].as_array().into_iter().flatten() {
        collect(child, nodes);
    }
}

struct HttpResponse {
    path: String,
    status: u16,
    head: String,
    body: String,
}

impl HttpResponse {
    fn json(&self) -> Result<Value, Stop> {
        if self.status != 200 {
            return Err(Stop::Fail(self.problem(self.body.trim())));
        }
        serde_json::from_str(&self.body).map_err(|error| match error.is_eof() {
            true => Stop::Retry(self.problem("the response is incomplete")),
            false => Stop::Fail(self.problem(&error.to_string())),
        })
    }

    fn number(&self, header: &str, radix: u32) -> Result<u64, Stop> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        let found = headers.find(|(name, _)| name.eq_ignore_ascii_case(header));
        let number = found.and_then(|(_, value)| u64::from_str_radix(value, radix).ok());
        number.ok_or_else(|| Stop::Fail(self.problem(&format!("{header} is missing"))))
    }

    fn problem(&self, text: &str) -> String {
        format!("cannot read {} of etcd's v2 API: {text}", self.path)
    }
}

/// Asks the members in turn.
async fn get(source: &Source, path: &str) -> Result<HttpResponse, Stop> {
    let mut problem = String::new();
    for endpoint in &source.client.settings.endpoints {
        let text = match async { source.client.member(endpoint)?.get(path).await }.await {
            Ok(text) => text,
            Err(failure) => {
                problem = failure.text;
                continue;
            }
        };
        let (head, body) = text.split_once("\r\n\r\n").unwrap_or_default();
        if let Some(Ok(status @ ..500)) = head.split(' ').nth(1).map(str::parse) {
            let [path, head, body] = [path, head, body].map(str::to_owned);
            return Ok(HttpResponse {
                path,
                status,
                head,
                body,
            });
        }
        problem = format!(
            "cannot get {path} of {endpoint} (if it serves only gRPC, use --without-v2) {}",
            body.trim()
        );
    }
    Err(Stop::Retry(problem))
}
