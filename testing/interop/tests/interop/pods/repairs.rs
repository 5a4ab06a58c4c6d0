//! The chart and the runbook, when something is already broken.

use std::fs;
use std::process::Command;

use quorate_programs::needs::{PROMETHEUS, needs};
use quorate_programs::workspace::root;
use quorate_testkit::Process;
use serde_json::json;

use super::node::{Dns, Node};
use super::release::{CHART, Release};

/// A setting with which no server starts.
const TYPO: &str =
    r#"--set-json='extraEnvVars=[{"name": "ETCD_QUOTA_BACKEND_BYTES", "value": "8Gigs"}]'"#;

/// Returns Helm's arguments for a directory of the node that all pods have at `/backup`.
fn backup_volume(node: &Node) -> String {
    node.run("install -d -m 777 ~/backup");
    let volumes = json!([{"name": "backup", "hostPath": {"path": node.dir().join("backup")}}]);
    let mounts = json!([{"name": "backup", "mountPath": "/backup"}]);
    format!("--set-json='extraVolumes={volumes}' --set-json='extraVolumeMounts={mounts}'")
}

fn lose_all_volumes(node: &Node, release: &Release<'_>) {
    node.run("kubectl scale statefulset quorate --replicas=0");
    release.wait_for_pods(0, |_| true);
    release.lose_volumes(&[0, 1, 2]);
    node.run("kubectl scale statefulset quorate --replicas=3");
}

#[track_caller]
fn assert_says(output: &str, text: &str) {
    assert!(output.contains(text), "no {text:?} in:\n{output}");
}

#[test]
fn an_upgrade_repairs_a_cluster_without_a_ready_pod() {
    let node = Node::start(Dns::Uncached);
    let (release, volume) = (Release::on(&node), backup_volume(&node));
    node.run(&format!("helm install quorate {CHART} {TYPO} {volume} --set=backup.to=/backup"));
    release.wait_for_pods(3, |pod| pod.restarts > 0);
    // Unless it waits for the repair, Helm gives up as soon as it sees a pod in a crash loop.
    release.upgrade("--wait-for-jobs --set-json=extraEnvVars=[]");
    release.wait_for_voters(3);

    release.ctl(0, "put key value");
    release.ctl(0, "backup status | grep 'complete up to revision 2'");
    lose_all_volumes(&node, &release);
    node.retry("kubectl logs quorate-0 | grep -e --restore-if-empty");
    release.upgrade("--set=backup.restoreIfEmpty=true");
    assert_eq!(release.ctl(0, "get key --print-value-only"), "value\n");

    let can_delete = "kubectl auth can-i --as=system:serviceaccount:default:quorate-repair delete";
    node.run(&format!("{can_delete} pod/quorate-0"));
    node.try_run(&format!("{can_delete} pod/other-0")).failure();
}

/// ROLLOUT-1, ROLLOUT-2.
#[test]
fn an_upgrade_stops_no_healthy_pod_while_one_is_down() {
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "");
    node.run("kubectl set image pod/quorate-0 quorate=localhost/missing:1");
    node.retry("kubectl wait --for=condition=Ready=false pod/quorate-0");
    let before = release.pods();
    node.run(&format!("helm upgrade quorate {CHART} --reuse-values {TYPO}"));
    node.retry("kubectl logs quorate-0 | grep 8Gigs");
    node.retry("kubectl logs deployment/quorate-rollout | grep 'quorate-0 is not ready'");
    node.try_run("helm test quorate").failure();
    assert_eq!(release.pods()[1..], before[1..]);
    // Flux does this after a failed upgrade.
    node.run("helm rollback quorate 1 --wait");
    assert_eq!(release.pods()[1..], before[1..]);

    node.run("kubectl set image pod/quorate-0 quorate=localhost/missing:1");
    node.retry("kubectl wait --for=condition=Ready=false pod/quorate-0");
    release.upgrade("--set=podAnnotations.repaired=once,updateStrategy.type=OnDelete");
    release.wait_for_voters(3);
    assert_eq!(release.pods()[1..], before[1..]);
    release.upgrade("--set=updateStrategy.type=RollingUpdate");
    release.wait_for_pods(3, |pod| pod.is_ready && before.iter().all(|old| old.uid != pod.uid));
}

#[test]
fn jobs_fit_on_a_full_node_and_fail_visibly() {
    let node = Node::start(Dns::Uncached);
    let cores = node.run("kubectl get node node --output=jsonpath={.status.allocatable.cpu}");
    let millicores = cores.parse::<u32>().unwrap() * 300;
    let release = Release::install(&node, &format!("--set=resources.requests.cpu={millicores}m"));
    release.upgrade("--wait-for-jobs --set=disasterRecovery.enabled=false");
    assert_says(&release.fail_upgrade("--set=disasterRecovery.enabled=true"), "backup.to");
    assert_says(&release.fail_upgrade("--set=persistence.size=9Gi"), "Grow the volumes");

    // A Job that cannot start leaves no pod that could set the size later.
    node.run("kubectl cordon node");
    release.fail_upgrade("--set=replicaCount=1,resizeTimeout=1s");
    assert_says(&node.get("job quorate-resize").to_string(), "DeadlineExceeded");
    assert_eq!(node.get("pods --selector=job-name=quorate-resize")["items"], json!([]));
    node.run("kubectl uncordon node");

    let error = release.fail_upgrade("--set=auth.rbac.rootPassword=other");
    assert_says(&error, "authentication failed");
    release.wait_for_voters(3);
}

#[test]
fn a_pending_pod_raises_an_alert_and_a_recovered_replica_hands_its_vote_over() {
    needs([PROMETHEUS]);
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "--set=readReplicas=1");
    let replica = "kubectl exec quorate-replica-0 --";
    node.retry(&format!("{replica} quoratectl put key value"));
    node.run("kubectl cordon node; kubectl delete pod quorate-2");
    let _prometheus = start_prometheus(&node, 3);
    let alerts = "curl --silent 127.0.0.1:9090/api/v1/alerts";
    node.retry(&format!("{alerts} | grep MemberUnreachable | grep -v NoMembers"));
    node.run("kubectl uncordon node");
    release.wait_for_pods(3, |pod| pod.is_ready);

    lose_all_volumes(&node, &release);
    node.retry(&format!("{alerts} | grep QuorateNoMembers"));
    node.retry("kubectl logs quorate-0 | grep 'no quorum.*quorate rescue'");
    node.run(&format!("{replica} quorate util force-new-cluster"));
    let advice = node.retry(&format!(
        "if {replica} quoratectl status > ~/status 2>&1; then exit 1; fi
         grep --only-matching 'quoratectl member remove [0-9a-f]*' ~/status"
    ));
    node.retry(&format!("{replica} {advice}"));
    release.wait_for_pods(3, |pod| pod.is_ready);
    release.ctl(0, "status | grep 'is a read replica'");
    assert_eq!(release.ctl(2, "get key --print-value-only"), "value\n");
}

/// RESCUE-1
#[test]
fn a_rescue_on_a_stale_pod_completes_two_damaged_logs() {
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "");
    node.run("kubectl cordon node; kubectl delete pod quorate-0");
    let value = |number| format!("the-value-of-key-number-{number:03}");
    (0..10).for_each(|number| drop(release.ctl(1, &format!("put k{number} {}", value(number)))));
    node.run("kubectl delete --grace-period=1 pod quorate-1 quorate-2");
    for (ordinal, value) in [(1, value(3)), (2, value(6))] {
        let claim = node.get(&format!("persistentvolumeclaim data-quorate-{ordinal}"));
        let volume = node.dir().join(claim["spec"]["volumeName"].as_str().unwrap());
        node.run(&format!(
            "file=$(grep --recursive --files-with-matches {value} {})
             at=$(grep --text --byte-offset --only-matching {value} $file | cut -d: -f1)
             printf u | dd of=$file bs=1 seek=$at conv=notrunc",
            volume.display()
        ));
    }
    node.run("kubectl uncordon node");
    node.retry(
        "kubectl exec quorate-0 -- quoratectl status 2>&1 | tee ~/status || true
         grep 'too few members have intact data.*quorate rescue' ~/status",
    );
    let plan = node.retry("kubectl exec quorate-0 -- quorate rescue");
    assert!(!plan.contains("LOST") && !plan.contains("--lost"), "{plan}");
    node.run(&format!("kubectl exec quorate-0 -- {}", plan.lines().last().unwrap()));
    release.wait_for_voters(3);
    let values = release.ctl(2, "get k --prefix --print-value-only");
    assert!(values.lines().eq((0..10).map(value)), "{values}");
}

/// HANDSHAKE-5
#[test]
fn pods_that_return_after_a_rescue_stop_their_members_and_join() {
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "");
    release.ctl(0, "put before 1");
    node.run("kubectl cordon node; kubectl delete --grace-period=1 pod quorate-1 quorate-2");
    let plan = node.retry("kubectl exec quorate-0 -- quorate rescue");
    node.run(&format!("kubectl exec quorate-0 -- {}", plan.lines().last().unwrap()));
    release.ctl(0, "put rescued 2");

    node.run("kubectl uncordon node");
    for pod in ["quorate-1", "quorate-2"] {
        node.retry(&format!("kubectl logs {pod} | grep 'stopped because a rescue on quorate-0'"));
    }
    release.wait_for_voters(3);
    assert_eq!(release.ctl(2, "get --prefix ''"), "before\n1\nrescued\n2\n");
    release.ctl(0, "status");
}

/// Scrapes the endpoints of the Services that the chart's monitor selects, once they are `count`.
fn start_prometheus(node: &Node, count: usize) -> Process {
    let addresses = node.retry(&format!(
        "set -- $(kubectl get endpointslices --selector=app.kubernetes.io/component=headless \
            --output='jsonpath={{..addresses[0]}}')
         test $# = {count}; echo $@"
    ));
    let targets: Vec<_> = addresses.split_whitespace().map(|ip| format!("{ip}:2381")).collect();
    let config = json!({
        "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
        "rule_files": [root().join(CHART).join("files/alerts.yaml")],
        "scrape_configs": [{"job_name": "quorate", "static_configs": [{"targets": targets}]}],
    });
    fs::write(node.dir().join("prometheus.json"), config.to_string()).unwrap();
    let arguments = ["--config.file=prometheus.json", "--storage.tsdb.path=tsdb"];
    Process::spawn(Command::new("prometheus").args(arguments).current_dir(node.dir()))
}

#[test]
fn the_runbook_works() {
    let node = Node::start(Dns::Uncached);
    node.run(&format!(
        "kubectl label node node topology.kubernetes.io/zone=a
         helm install quorate {CHART} --wait {} --set=backup.to=/backup,zoneSpreadPreset=hard \
            --set=networkPolicy.enabled=true,networkPolicy.allowExternal=false",
        backup_volume(&node)
    ));
    node.check_page("docs/guide/helm-runbook.md");
    node.retry("kubectl logs quorate-2 | grep 'does not match the root password'");
    let claim = node.get("persistentvolumeclaim data-quorate-0");
    assert_eq!(claim["spec"]["resources"]["requests"]["storage"], "10Gi");
}
