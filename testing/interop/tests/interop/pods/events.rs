//! What happens to a cluster in Kubernetes, under steady writes, with and without a DNS cache.

use std::time::Instant;

use quorate_programs::needs::{MINIO, needs};
use quorate_testkit::minio::Minio;
use serde_json::{Value, json};

use super::node::{ADDRESS, Dns, Node};
use super::release::{MEMBERS, Release};
use super::writers::Writers;

/// Defines the tests `NAME::with_dns_cache` and `NAME::without_dns_cache` for each function.
macro_rules! with_both_dns {
    ($($name:ident),*) => {$(
        mod $name {
            #[test]
            fn with_dns_cache() {
                super::$name(&super::Node::start(super::Dns::Cached));
            }

            #[test]
            fn without_dns_cache() {
                super::$name(&super::Node::start(super::Dns::Uncached));
            }
        }
    )*};
}

with_both_dns!(
    a_lost_volume_is_replaced,
    restarts_lose_no_write,
    a_resize_restarts_no_pod,
    two_lost_volumes_form_no_cluster,
    all_lost_volumes_are_restored
);

/// Prints how long an event took, and how long a writer waited. Asserts that no write was lost.
#[track_caller]
fn measure(event: &str, writers: &Writers, work: impl FnOnce()) {
    writers.take_longest_pause();
    let started = Instant::now();
    work();
    let (took, pause) = (started.elapsed(), writers.take_longest_pause());
    let writes = writers.assert_nothing_lost();
    println!("{event}: {took:.1?}; longest pause {pause:.2?}; {writes} writes so far");
}

fn install<'a>(node: &'a Node, arguments: &str) -> (Release<'a>, Writers) {
    let started = Instant::now();
    let release = Release::install(node, arguments);
    println!("helm install --wait: {:.1?}", started.elapsed());
    release.wait_for_voters(3);
    let writers = release.start_writers();
    (release, writers)
}

fn a_lost_volume_is_replaced(node: &Node) {
    let rounds = std::env::var("QUORATE_LOST_VOLUMES").map_or(3, |text| text.parse().unwrap());
    node.add_volumes(rounds);
    let (release, writers) = install(node, "");
    for ordinal in (0..3).cycle().take(rounds) {
        let status = release.ctl(ordinal, "endpoint status --write-out=json");
        let status = &serde_json::from_str::<Value>(&status).unwrap()[0]["Status"];
        let id = &status["header"]["member_id"];
        let role = if status["leader"] == *id { "leader" } else { "follower" };
        measure(&format!("a {role} loses its volume"), &writers, || {
            release.lose_volumes(&[ordinal]);
            release.wait_for_voters(3);
        });
        let members = release.members();
        let mut members = members["members"].as_array().unwrap().iter();
        assert!(members.all(|member| member["ID"] != *id), "the pod has kept its data");
    }
}

fn restarts_lose_no_write(node: &Node) {
    let (release, writers) = install(node, "");
    let members = release.members()["members"].clone();
    measure("all pods are deleted", &writers, || {
        node.run(&format!("kubectl delete pods {MEMBERS}"));
        release.wait_for_pods(3, |pod| pod.is_running);
        let running = Instant::now();
        writers.wait_for_writes();
        println!("writes resume {:.1?} after the pods run", running.elapsed());
        release.wait_for_voters(3);
    });
    let before = release.pods();
    measure("rolling upgrade", &writers, || {
        release.upgrade("--set=podAnnotations.upgraded=once");
        release.wait_for_pods(3, |pod| before.iter().all(|old| old.uid != pod.uid));
        release.wait_for_voters(3);
    });
    assert_eq!(release.members()["members"], members, "a restart has replaced a member");
    assert_one_failure_is_tolerated(node, &release, &writers);
}

fn a_resize_restarts_no_pod(node: &Node) {
    let (release, writers) = install(node, "");
    let pods = release.pods();
    let resize = |event, size, work: &dyn Fn()| {
        measure(event, &writers, || {
            work();
            release.wait_for_voters(size);
        });
        assert_eq!(release.pods()[..3], pods);
    };
    resize("3 to 5", 5, &|| release.upgrade("--set=replicaCount=5"));
    resize("5 to 3", 3, &|| release.upgrade("--set=replicaCount=3"));
    // The last two pods now get the volumes of removed members.
    let roll_back = |revision| drop(node.run(&format!("helm rollback quorate {revision} --wait")));
    resize("rollback to 5", 5, &|| roll_back(2));
    resize("rollback to 3", 3, &|| roll_back(1));
    assert_one_failure_is_tolerated(node, &release, &writers);
}

/// Keeps the last of three pods down while the writers write.
fn assert_one_failure_is_tolerated(node: &Node, release: &Release<'_>, writers: &Writers) {
    measure("one pod stays down", writers, || {
        node.run("kubectl cordon node; kubectl delete pod quorate-2");
        writers.wait_for_writes();
        assert!(!release.pods().iter().any(|pod| pod.name == "quorate-2" && pod.is_running));
    });
}

fn two_lost_volumes_form_no_cluster(node: &Node) {
    let (release, writers) = install(node, "");
    // Writes that only the two lost volumes have are not promised to survive.
    writers.set_paused(true);
    let revision = writers.revision();
    release.ctl(2, "get /w/");
    release.lose_two_volumes_while_stopped();
    writers.forget_after(revision);
    writers.set_paused(false);

    node.run("kubectl scale statefulset quorate --replicas=2");
    for pod in ["quorate-0", "quorate-1"] {
        let line = node.retry(&format!(
            "kubectl logs {pod} | grep 'waiting for the other servers: no response from quorate-2'"
        ));
        print!("{pod} says: {line}");
    }
    assert!(release.pods().iter().all(|pod| !pod.is_ready));

    // The third has the data, but no quorum.
    node.run("kubectl scale statefulset quorate --replicas=3");
    let line = node.retry("kubectl logs quorate-2 | grep 'quorate rescue' | tail -n 1");
    print!("quorate-2 says: {line}");
    assert!(release.pods().iter().all(|pod| !pod.is_ready));

    let started = Instant::now();
    let command = node.run("kubectl exec quorate-2 -- quorate rescue | tail -n 1");
    node.run(&format!("kubectl exec quorate-2 -- {command}"));
    release.wait_for_voters(3);
    println!("three voters {:.1?} after the command", started.elapsed());
    writers.wait_for_writes();
    writers.assert_nothing_lost();
}

fn all_lost_volumes_are_restored(node: &Node) {
    let [programs] = needs([MINIO]);
    let minio = Minio::start_on(&programs, "0.0.0.0");
    let variables = minio.variables().into_iter();
    let variables = variables.map(|(name, value)| (name, value.replace("127.0.0.1", ADDRESS)));
    let mut variables = variables.collect::<Value>();
    variables["AWS_REGION"] = "us-east-1".into();
    let secret = |name: &str, data: Value| {
        let metadata = json!({"name": name});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data})
    };
    node.create(&secret("minio", variables).to_string());
    node.create(&secret("key", json!({"backup-key": "k".repeat(43)})).to_string());
    let (release, writers) = install(
        node,
        "--set=backup.to=s3://backups/pods,backup.restoreIfEmpty=true \
         --set=backup.existingSecret=minio,backup.encryptionSecret=key",
    );
    for _ in 0..2 {
        writers.wait_for_writes();
        let covered = wait_for_backup(node, writers.revision());
        let cluster = release.members()["header"]["cluster_id"].clone();
        let started = Instant::now();
        release.lose_volumes(&[0, 1, 2]);
        writers.set_paused(true);
        let seen = writers.revision();
        writers.forget_after(covered);
        release.wait_for_voters(3);
        println!("all volumes are lost: restored after {:.1?}", started.elapsed());
        writers.assert_nothing_lost();
        writers.set_paused(false);
        assert_ne!(release.members()["header"]["cluster_id"], cluster);
        assert!(writers.resume_watch(seen + 1) > seen + 1, "the old revision is not compacted");
    }
}

/// Waits until the backup's status covers a revision, and returns the last one that it covers.
fn wait_for_backup(node: &Node, revision: i64) -> i64 {
    let covered = node.retry(&format!(
        r"covered=$(kubectl exec quorate-0 -- quoratectl backup status |
            sed -nE 's/^complete up to revision ([0-9]+),.*/\1/p')
        test $covered -ge {revision}
        echo $covered"
    ));
    covered.trim().parse().expect("a revision")
}
