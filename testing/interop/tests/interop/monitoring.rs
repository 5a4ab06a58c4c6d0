//! Checks the alert rules and the dashboard in `monitoring/` with Debian's Prometheus.
//!
//! `testdata/monitoring/alerts.yaml` makes each alert fire once. Then Prometheus scrapes a cluster
//! of three, and must know every metric that a rule or a panel uses.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::Value;

use quorate_programs::needs::{PROMETHEUS, needs};
use quorate_programs::output;
use quorate_programs::workspace::root;
use quorate_testkit::{Member, Port, Process, http, scratch, server, three, try_wait_for, url};

const SCRAPE: Duration = Duration::from_secs(30);

fn promtool(args: &[&str]) -> Result<()> {
    needs([PROMETHEUS]);
    output(Command::new("promtool").args(args).current_dir(root())).map(drop)
}

#[test]
fn each_alert_fires_on_its_sample_data() -> Result<()> {
    promtool(&["test", "rules", "testdata/monitoring/alerts.yaml"])
}

#[test]
fn rules_and_panels_use_only_metrics_that_members_report() -> Result<()> {
    needs([PROMETHEUS]);
    let log_all = "--warning-unary-request-duration=0s";
    let (dir, members) = (scratch(), three(&server(), &[log_all]));
    use_cluster(&members)?;
    ensure!(members[0].log().contains("slow request: "), "{log_all} logs no request");
    let reserved = Port::reserve();
    let port = reserved.number;
    let _prometheus = start_prometheus(dir.path(), &members, port)?;
    let rules = rules(port)?;
    let panels = panels()?;
    let mut known = metric_names(port)?;
    // Only members with TLS report it.
    known.insert("quorate_certificate_expiry_timestamp_seconds".to_owned());
    let name = Regex::new(r"\b(?:etcd|grpc_server|process|quorate)_[a-z_]+")?;
    for query in rules.iter().chain(&panels) {
        for used in name.find_iter(query) {
            ensure!(known.contains(used.as_str()), "no member reports {}: {query}", used.as_str());
        }
        promtool(&["query", "instant", &url(port), query])?;
    }
    Ok(())
}

/// Sends requests of all kinds, so that all metrics have values.
fn use_cluster(members: &[Member]) -> Result<()> {
    for member in members {
        let port = member.client.number;
        http::post(port, "/v3/kv/put", br#"{"key": "YQ==", "value": "YQ=="}"#)?;
        http::post(port, "/v3/kv/range", br#"{"key": "YQ=="}"#)?;
        http::get(port, "/v2/keys/")?;
    }
    Ok(())
}

/// Starts Prometheus, which scrapes the members every second, and waits until it has evaluated all
/// rules.
fn start_prometheus(dir: &Path, members: &[Member], port: u16) -> Result<Process> {
    let targets = members.iter().map(|m| format!("'127.0.0.1:{}'", m.client.number));
    let rules = root().join("monitoring/alerts.yaml");
    let config = format!(
        "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n\
         rule_files: ['{}']\n\
         scrape_configs: [{{job_name: quorate, static_configs: [{{targets: [{}]}}]}}]\n",
        rules.display(),
        targets.collect::<Vec<_>>().join(", ")
    );
    std::fs::write(dir.join("prometheus.yaml"), config)?;
    let mut command = Command::new("prometheus");
    command
        .args(["--config.file=prometheus.yaml", "--storage.tsdb.path=prometheus"])
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .current_dir(dir);
    let process = Process::spawn(&mut command);
    try_wait_for("evaluation of all rules", SCRAPE, || {
        let response = http::get(port, "/api/v1/rules");
        let is_evaluated = |response: http::HttpResponse| {
            !response.body.contains(r#""health":"unknown""#) && response.status == 200
        };
        let has_scraped = || {
            http::read(port, "/api/v1/targets")
                .is_ok_and(|body| body.matches(r#""health":"up""#).count() == members.len())
        };
        Ok((response.is_ok_and(is_evaluated) && has_scraped()).then_some(()))
    })?;
    Ok(process)
}

fn json(port: u16, path: &str) -> Result<Value> {
    Ok(serde_json::from_str(&http::read(port, path)?)?)
}

/// The expressions of the rules, which Prometheus must have evaluated without an error.
fn rules(port: u16) -> Result<Vec<String>> {
    let response = json(port, "/api/v1/rules")?;
    let groups = response["data"]["groups"].as_array().context("no groups")?;
    let rules = groups.iter().flat_map(|group| group["rules"].as_array());
    let rules = rules.flatten().map(|rule| {
        ensure!(rule["health"] == "ok", "{rule}");
        Ok(rule["query"].as_str().context("no query")?.to_owned())
    });
    rules.collect()
}

/// The dashboard's queries, with values for its variables.
fn panels() -> Result<Vec<String>> {
    let path = root().join("monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_slice(&std::fs::read(path)?)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let queries = panels.iter().flat_map(|panel| panel["targets"].as_array());
    let queries = queries.flatten().map(|target| {
        let query = target["expr"].as_str().context("a target without a query")?;
        let query = query.replace("$__rate_interval", "1m");
        Ok(query.replace("$job", "quorate").replace("$instance", ".*"))
    });
    queries.collect()
}

fn metric_names(port: u16) -> Result<BTreeSet<String>> {
    let names = json(port, "/api/v1/label/__name__/values")?;
    let names = names["data"].as_array().context("no names")?.iter();
    Ok(names.filter_map(Value::as_str).map(str::to_owned).collect())
}
