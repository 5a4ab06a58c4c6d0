//! The guide, and the optional parts of the chart, in real pods.

use std::fs;

use quorate_programs::needs::{ETCD, needs};
use quorate_programs::workspace::root;

use super::node::{Dns, Node};
use super::release::{CHART, Release};
use super::sandbox::IMAGE;

#[test]
fn the_guide_to_kubernetes_works() {
    Node::start(Dns::Uncached).check_page("docs/guide/helm.md");
}

#[test]
fn two_releases_are_separate_clusters() {
    let page = "docs/guide/many-clusters.md";
    let text = fs::read_to_string(root().join(page)).unwrap();
    let (_, helm_section) = text.split_once("\n## With Helm").unwrap();
    Node::start(Dns::Uncached).check_text(page, helm_section);
}

#[test]
fn a_cluster_keeps_its_scheme_for_as_long_as_its_volumes() {
    let node = Node::start(Dns::Uncached);
    let has_tls = || {
        let urls = &node.get("configmap quorate-members")["data"]["MEMBER_URLS"];
        urls.as_str().unwrap().starts_with("https:")
    };
    Release::install(&node, "--set=replicaCount=1");
    let install = format!("helm upgrade --install quorate {CHART} --wait --set=replicaCount=1");
    node.run(&install);
    assert!(!has_tls());
    node.run(&format!("helm uninstall quorate --wait; {install}"));
    assert!(!has_tls());
    node.run(&format!("helm uninstall quorate --wait; kubectl delete pvc --all; {install}"));
    assert!(has_tls());

    let certificates = || node.get("secret quorate-tls")["data"].clone();
    let first = certificates();
    node.run(&install);
    assert!(has_tls());
    assert_eq!(certificates(), first);
}

#[test]
fn a_parent_chart_reaches_it_by_the_names_of_bitnami() {
    let node = Node::start(Dns::Uncached);
    // The parent's hooks write through the Service and to each pod, with TLS and the password.
    node.run(&format!(
        "cp -r testdata/pods/parent ~; mkdir ~/parent/charts; cp -rL {CHART} ~/parent/charts
         helm install app ~/parent --wait"
    ));
    let keys = node.run("kubectl exec app-etcd-0 -- etcdctl get --prefix /parent --keys-only");
    let keys: Vec<_> = keys.split_whitespace().collect();
    assert_eq!(keys, ["/parent/pod-0", "/parent/pod-1", "/parent/pod-2", "/parent/service"]);

    let secrets = || node.run("kubectl get secrets app-etcd{,-join,-tls} -o jsonpath={..data}");
    let first = secrets();
    node.run("helm upgrade app ~/parent");
    assert_eq!(secrets(), first, "an upgrade has changed a secret");
    let refused = node.try_run("helm upgrade app ~/parent --set=etcd.auth.rbac.rootPassword=new");
    assert!(refused.failure().contains("reset-root-password"));
    // Kubernetes takes up to a minute to update the file in the pod.
    node.retry(
        "kubectl exec app-etcd-0 -- quorate util reset-root-password
         kubectl exec app-etcd-0 -- quoratectl --user=root:new user list",
    );
    let changed = secrets();
    assert_ne!(changed, first);
    node.run("helm rollback app 1");
    assert_eq!(secrets(), changed, "a rollback has changed a secret");

    node.run("kubectl create secret generic other-join --from-literal=a=b");
    let foreign = node.try_run(&format!("helm install a {CHART} --set=fullnameOverride=other"));
    assert!(foreign.failure().contains("does not belong"));
    node.run(
        "echo a | kubectl create secret generic line --from-file=etcd-root-password=/dev/stdin",
    );
    let line = node.try_run(&format!("helm install a {CHART} --set=auth.rbac.existingSecret=line"));
    assert!(line.failure().contains("has a line break"));

    node.run("helm uninstall app");
    let resized = node.try_run("helm install app ~/parent --set=etcd.replicaCount=5");
    assert!(resized.failure().contains("install with replicaCount=3"));
    node.run("helm install app ~/parent --no-hooks");
    assert_eq!(secrets(), changed, "the volumes need the same secrets");
}

#[test]
fn read_replicas_serve_behind_their_own_service() {
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "--set=readReplicas=2,auth.tls.enabled=true");
    let replicas = "--endpoints=https://quorate-replicas:2379";
    let ctl = |arguments| release.ctl(0, &format!("{replicas} {arguments}"));
    ctl("put key value");
    assert!(release.ctl(1, "get key").contains("value"));
    release.upgrade("--reuse-values --set=readReplicas=3");
    assert_eq!(ctl("status").matches("read replica").count(), 3);
}

#[test]
fn a_single_member_with_client_certificates_grows_to_three() {
    let node = Node::start(Dns::Uncached);
    let values = "--set=replicaCount=1,auth.tls.enabled=true,auth.tls.clientCertAuth=true";
    let release = Release::install(&node, values);
    release.ctl(0, "put greeting hello");
    let without_certificate =
        format!("curl --silent --insecure {}/version", release.url().replace("http:", "https:"));
    node.try_run(&without_certificate).failure();
    release.upgrade("--set=replicaCount=3");
    release.wait_for_voters(3);
    assert_eq!(release.ctl(2, "get greeting --print-value-only"), "hello\n");
}

/// Without that, no upgrade could repair the settings of a cluster that is down.
#[test]
fn only_shrinking_needs_a_quorum() {
    let node = Node::start(Dns::Uncached);
    let release = Release::install(&node, "--set=resizeTimeout=5s");
    release.lose_two_volumes_while_stopped();
    node.run("kubectl scale statefulset quorate --replicas=3");
    let upgrade =
        |value| node.try_run(&format!("helm upgrade quorate {CHART} --reuse-values {value}"));
    upgrade("--set=pdb.create=false").success();
    assert!(upgrade("--set=replicaCount=1").failure().contains("pre-upgrade"));
    assert_eq!(node.get("statefulset quorate")["spec"]["replicas"], 3);
    upgrade("--set=replicaCount=4").success();
    assert_eq!(node.get("statefulset quorate")["spec"]["replicas"], 4);
    // The hook of the second upgrade has `https` URLs, and neither hook has a certificate.
    upgrade("--set=auth.tls.enabled=true,auth.tls.existingSecret=missing,auth.tls.caFilename=ca")
        .success();
    upgrade("--set=auth.tls.existingSecret=also-missing").success();
}

/// Starts etcd with a key, the user ann, and a password for root. Returns its `etcdctl`.
fn start_etcd(node: &Node) -> String {
    let [etcd] = needs([ETCD]);
    let objects = fs::read_to_string(root().join("testdata/pods/etcd.yaml")).unwrap();
    node.create(&objects.replace("IMAGE", IMAGE).replace("PROGRAM", etcd.to_str().unwrap()));
    let address = node.get("service old")["spec"]["clusterIP"].clone();
    let etcdctl = format!("ETCDCTL_API=3 etcdctl --endpoints={address}:2379");
    node.retry(&format!("{etcdctl} put before 1"));
    for command in ["user add 'root:password of etcd'", "user add ann:a", "auth enable"] {
        node.run(&format!("{etcdctl} {command}"));
    }
    format!("{etcdctl} '--user=root:password of etcd'")
}

/// Migrates with further values, and returns the users of the new cluster.
fn migrate(values: &str) -> String {
    let node = Node::start(Dns::Uncached);
    let etcdctl = start_etcd(&node);
    for in_place in ["old", "other --set=fullnameOverride=old"] {
        let refusal = node.try_run(&format!("helm upgrade --install {in_place} {CHART}"));
        assert!(refusal.failure().contains("Migrate from etcd"));
    }
    let source = "--set=migration.from=http://old:2379,migration.existingSecret=old";
    let release = Release::install(&node, &format!("{source} {values}"));
    node.run(&format!("{etcdctl} put during 2"));
    release.ctl(0, "get during | grep -q during");
    node.try_run("kubectl exec quorate-0 -- quoratectl put early 0").failure();

    release.upgrade("--wait-for-jobs --set=migration.step=cutOver");
    node.try_run(&format!("{etcdctl} put late 0")).failure();
    release.ctl(0, "put after 3");
    let jobs = || {
        node.run(
            "kubectl get jobs --selector=app.kubernetes.io/component=migration \
             --output=jsonpath={.items[*].metadata.uid}",
        )
    };
    let cut_over = jobs();
    release.upgrade("--set=resources.requests.cpu=50m");
    assert_eq!(jobs(), cut_over, "another value has repeated the step");
    node.run("kubectl delete statefulset old");
    release.upgrade("--wait-for-jobs --set=migration.step=confirmSwitch");
    release.upgrade("--set=migration.from=");
    release.wait_for_voters(3);
    assert_eq!(release.ctl(1, "get --prefix ''"), "after\n3\nbefore\n1\nduring\n2\n");
    let anonymous = node.try_run("kubectl exec quorate-0 -- quoratectl --user= get before");
    assert!(anonymous.failure().contains("user name is empty"));
    release.ctl(0, "user list")
}

#[test]
fn a_job_migrates_the_keys_of_etcd_into_a_cluster_with_its_own_password() {
    assert_eq!(migrate(""), "root\n");
}

#[test]
fn a_job_migrates_the_users_of_etcd_if_asked() {
    let values = "--set=migration.copyUsers=true,auth.rbac.existingSecret=old";
    assert_eq!(migrate(values), "ann\nroot\n");
}
