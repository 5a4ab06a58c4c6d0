//! `docs/metrics.md`: its help texts are the source of those in `/metrics`; the types and labels
//! come from there.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::Cluster;
use crate::metrics::client::HttpClient as _;
use quorate_embedded::{Member, block_on};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/metrics.md");

/// The types and labels of all metrics, as Markdown, by name.
async fn exported() -> BTreeMap<String, String> {
    let cluster = Cluster::start(3).await;
    let (leader, _) = cluster.leader_and_follower().await;
    // Only members with a certificate report when it expires.
    let secured = Member::start_with(|config| config.tls.clients.auto = true).await;
    // Some metrics have a label for what was requested.
    for request in ["PUT", "GET", "DELETE", "DELETE"] {
        secured.fetch(&format!("{request} /v2/keys/a")).await;
    }
    secured.fetch("GET /v2/keys/a").await;
    let put = secured.send_json("POST /v3/kv/put", r#"{"key":"YQ=="}"#).await;
    assert_eq!(put.status, 200, "{}", put.body);
    let scrapes = [
        cluster.members[leader]
            .scrape_until(|scrape| scrape.all("etcd_network_active_peers", &[]) == [1.0, 1.0])
            .await,
        secured.scrape().await,
    ];
    for member in cluster.members.into_iter().chain([secured]) {
        member.stop().await;
    }
    let families: BTreeSet<_> = scrapes.iter().flat_map(|scrape| scrape.families()).collect();
    let described = families.into_iter().map(|(name, kind)| {
        let labels: BTreeSet<_> = scrapes.iter().flat_map(|scrape| scrape.labels(name)).collect();
        let labels: Vec<_> = labels.into_iter().map(|label| format!("`{label}`")).collect();
        (name.to_owned(), format!("{kind} | {}", labels.join(", ")))
    });
    described.collect()
}

#[test]
fn the_reference_has_all_metrics_of_a_cluster() {
    let mut exported = block_on(exported());
    let found = std::fs::read_to_string(FILE).expect("docs/metrics.md is readable");
    let lines = found.lines().map(|line| {
        let row = line.strip_prefix("| `").and_then(|row| row.split_once("` | "));
        let Some((name, rest)) = row else {
            return line.to_owned();
        };
        let (_, help) = rest.rsplit_once(" | ").expect("the help is the last column");
        let exported = exported.remove(name);
        let exported =
            exported.unwrap_or_else(|| panic!("no member reports {name}: remove its row"));
        format!("| `{name}` | {exported} | {help}")
    });
    let text = lines.collect::<Vec<_>>().join("\n") + "\n";
    assert!(exported.is_empty(), "add a row to docs/metrics.md for each of {exported:?}");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(FILE, text).expect("it is writable");
        return;
    }
    assert!(
        found == text,
        "run UPDATE=1 cargo test -p quorate-api reference, then commit docs/metrics.md"
    );
}
