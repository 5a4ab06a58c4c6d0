//! What Helm renders, without a Kubernetes.

use std::fs;
use std::process::Command;

use quorate_programs::needs::{HELM, needs};
use quorate_programs::workspace::root;
use quorate_testkit::{Output, run};
use regex::Regex;

use super::release::CHART;
use super::sandbox::IMAGE;

/// Turns on everything that is optional.
const EVERYTHING: &str = "auth.tls.enabled=true,auth.tls.clientCertAuth=true,\
    auth.tls.certManager.issuerRef.name=internal,backup.to=s3://a/b,backup.existingSecret=s3,\
    backup.encryptionSecret=key,migration.from=http://old:2379,migration.tlsSecret=old,\
    metrics.serviceMonitor.enabled=true,metrics.prometheusRule.enabled=true,\
    metrics.dashboard.enabled=true,podAntiAffinityPreset=hard,image.pullSecrets={registry},\
    networkPolicy.enabled=true,networkPolicy.allowExternal=false";

fn helm(arguments: &[&str]) -> Output {
    let [programs] = needs([HELM]);
    run(Command::new(programs.join("helm")).args(arguments).current_dir(root()))
}

/// Renders one file of `templates`, for the release `n`, which unquoted is `false` in YAML.
#[track_caller]
fn render(file: &str, values: &str) -> String {
    let file = format!("templates/{file}.yaml");
    helm(&["template", "n", CHART, "--show-only", &file, "--set=preview=true", "--set", values])
        .success()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in:\n{text}");
    }
}

#[test]
fn helm_lint_passes() {
    for values in [
        "",
        EVERYTHING,
        "restore.from=s3://a/c,restore.at=7,restore.timeline=c1,restore.leasedKeys=omit,backup.encryptionSecret=key",
        "persistence.enabled=false,auth.rbac.create=false",
    ] {
        helm(&["lint", "--strict", CHART, "--set", values]).success();
    }
}

#[test]
fn the_chart_and_the_compose_file_have_the_version_of_the_programs() {
    assert_contains(&render("statefulset", ""), &[&format!("image: {IMAGE:?}")]);
    let version = format!("\nversion: {}\n", env!("CARGO_PKG_VERSION"));
    assert_contains(&helm(&["show", "chart", CHART]).success(), &[&version]);
    let compose = fs::read_to_string(root().join("packaging/compose.yaml")).unwrap();
    assert_contains(&compose, &[&format!("{IMAGE}}}")]);
}

#[test]
fn the_template_of_the_pods_does_not_depend_on_the_size() {
    let with_size = |size| render("statefulset", &format!("{EVERYTHING},replicaCount={size}"));
    assert_eq!(with_size(3).replace("replicas: 3", "replicas: 5"), with_size(5));
}

#[test]
fn invalid_values_are_refused_with_their_name() {
    for (values, error) in [
        ("replicaCount=0", "replicaCount"),
        ("backup.restoreIfEmty=true", "restoreIfEmty"),
        ("backup.restoreIfEmpty=true", "needs backup.to"),
        ("migration.step=finish", "step"),
        ("image.repository=bitnamilegacy/etcd", "is an etcd image"),
        (
            "auth.tls.enabled=true,auth.tls.existingSecret=a,auth.tls.clientCertAuth=true",
            "caFilename",
        ),
        ("migration.from=a,migration.existingSecret=b,migration.copyUsers=true", "auth.rbac"),
        ("migration.from=a,migration.copyUsers=true", "needs migration.existingSecret"),
        ("fullnameOverride=a-name-of-47-characters-leaves-no-room-for-pods", "too long"),
        ("auth.rbac.enabled=false,auth.rbac.rootPassword=a", "but a password is set"),
        ("auth.rbac.rootPassword=a\n", "has a line break"),
        ("disasterRecovery.enabled=true", "set backup.to"),
        ("startFromSnapshot.enabled=true", "set restore.from"),
        ("volumePermissions.enabled=true", "fsGroup"),
        ("logLevel=debug", "ETCD_LOG_LEVEL"),
        ("networkPolicy.allowExternalEgress=false", "for egress"),
        ("restore.from=/a", "restore.at"),
        ("restore.from=/a,restore.at=1,restore.timelime=c1", "timelime"),
        ("restore.from=/a,restore.at=1,backup.to=/a", "another backup.to"),
        ("restore.from=s3://a/b/,restore.at=1,backup.to=s3://a/b", "another backup.to"),
        ("restore.from=/a,restore.at=1,migration.from=b", "only one of them"),
        ("persistence.existingClaim=a", "its own claim"),
        ("auth.tls.enabled=false,auth.tls.clientCertAuth=true", "would not be checked"),
        ("auth.tls.enabled=true,auth.client.enableAuthentication=true", "would not be checked"),
    ] {
        let output = helm(&["template", CHART, "--set=preview=true", "--set", values]);
        assert_contains(&output.failure(), &[error]);
    }
}

#[test]
fn no_secret_is_generated_without_access_to_kubernetes() {
    let template = |values| helm(&["template", CHART, "--set", values]);
    let names = "set joinSecret.existingSecret and auth.rbac.existingSecret and \
        auth.tls.existingSecret.";
    assert_contains(&template("auth.tls.enabled=true").failure(), &[names]);
    let values = "joinSecret.existingSecret=a,auth.rbac.rootPassword=b,\
        auth.tls.enabled=true,auth.tls.certManager.issuerRef.name=c";
    assert_eq!(template(values).success(), template(values).success());
}

#[test]
fn a_new_cluster_has_tls_and_a_password() {
    let set = render("statefulset", "");
    assert_contains(&set, &["https://0.0.0.0:2379", "ETCD_ROOT_PASSWORD_FILE"]);
    assert!(!set.contains("ETCD_ALLOW_UNAUTHENTICATED"), "{set}");
    assert_contains(&render("secrets", ""), &["ca.crt"]);
}

#[test]
fn the_scheme_must_be_set_without_access_to_kubernetes() {
    let secrets = "--set=joinSecret.existingSecret=a,auth.rbac.existingSecret=b,\
        auth.tls.existingSecret=c";
    let template = |argument| helm(&["template", CHART, secrets, argument]);
    for argument in ["--is-upgrade=false", "--is-upgrade=true"] {
        assert_contains(&template(argument).failure(), &["set auth.tls.enabled=true for a new"]);
    }
    assert_contains(&template("--set=auth.tls.enabled=false").success(), &["http://0.0.0.0:2379"]);
    assert_contains(&template("--set=auth.tls.enabled=true").success(), &["https://0.0.0.0:2379"]);
}

#[test]
fn another_size_must_be_confirmed_without_access_to_kubernetes() {
    let template = |sizes: &str| {
        let secrets = "--set=joinSecret.existingSecret=a,auth.rbac.existingSecret=b,\
            auth.tls.enabled=false";
        helm(&["template", "quorate", CHART, "--no-hooks", secrets, "--set", sizes])
    };
    for sizes in ["replicaCount=1", "replicaCount=1,confirmedReplicaCount=5"] {
        let steps = ["quorate-0 -- quoratectl cluster resize 1", "confirmedReplicaCount=1"];
        assert_contains(&template(sizes).failure(), &steps);
    }
    let objects = template("replicaCount=1,confirmedReplicaCount=1").success();
    assert_contains(&objects, &["replicas: 1\n"]);
}

#[test]
fn existing_secrets_replace_generated_ones() {
    let values = "joinSecret.existingSecret=a,auth.rbac.existingSecret=b,\
        auth.rbac.existingSecretPasswordKey=c,auth.tls.enabled=true,auth.tls.existingSecret=d";
    let objects = helm(&["template", CHART, "--set", values]).success();
    assert!(!objects.contains("kind: Secret"), "{objects}");
    assert_contains(&objects, &["name: \"a\"", "name: \"b\"", "key: \"c\"", "secretName: \"d\""]);
}

#[test]
fn the_values_of_bitnami_take_effect() {
    let tls = "auth.tls.enabled=true,auth.tls.existingSecret=of-client,\
        auth.client.secureTransport=true,auth.client.existingSecret=of-server";
    let set = render("statefulset", tls);
    assert_contains(&set, &["secretName: \"of-server\"", "/etc/quorate/tls/cert.pem"]);
    let volumes = "persistence.storageClass=fast,persistence.accessMode=ReadWriteOncePod";
    let set = render("statefulset", volumes);
    assert_contains(&set, &["storageClassName: \"fast\"", "[\"ReadWriteOncePod\"]"]);
    for port in ["service.port=80", "service.ports.client=80"] {
        assert_contains(&render("services", port), &["name: client, port: 80,"]);
    }
    assert_contains(&set, &["ETCD_ROOT_PASSWORD_FILE"]);
    for open in ["auth.rbac.create=false", "auth.rbac.enabled=false"] {
        let set = render("statefulset", open);
        assert!(!set.contains("PASSWORD"), "{open}");
        assert_contains(&set, &["ETCD_ALLOW_UNAUTHENTICATED"]);
    }
}

#[test]
fn global_values_have_the_precedence_that_bitnami_gives_them() {
    let image = "global.imageRegistry=mirror,image.registry=other,\
        global.imagePullSecrets[0]=a,global.imagePullSecrets[1].name=b,image.pullSecrets={c}";
    for file in ["statefulset", "resize"] {
        let secrets = [r#"{"name":"a"}"#, r#"{"name":"b"}"#, r#"{"name":"c"}"#];
        let object = render(file, image);
        assert_contains(&object, &secrets);
        assert_contains(&object, &["image: \"mirror/quorate:"]);
    }
    for classes in [
        "global.defaultStorageClass=used",
        "global.defaultStorageClass=other,persistence.storageClass=used",
        "global.storageClass=used,persistence.storageClass=other",
    ] {
        let set = render("statefulset", classes);
        assert_contains(&set, &["storageClassName: \"used\""]);
    }
}

#[test]
fn only_the_values_of_the_migration_rename_its_job() {
    let name = |values| {
        let job = render("migration", &format!("migration.from=a,{values}"));
        let line = job.lines().find(|line| line.starts_with("  name: "));
        line.unwrap().to_owned()
    };
    assert_eq!(name("image.tag=a"), name("image.tag=b"));
    assert_ne!(name("migration.step=copy"), name("migration.step=cutOver"));
}

#[test]
fn the_console_is_off_also_if_yaml_makes_that_a_boolean() {
    for values in ["console=off", "console=false"] {
        let setting = "{name: ETCD_CONSOLE, value: \"off\"}";
        assert_contains(&render("statefulset", values), &[setting]);
    }
}

#[test]
fn cert_manager_issues_the_secret_that_the_pods_mount() {
    let secrets = render("secrets", EVERYTHING);
    let hosts = ["\"n-quorate.default.svc\"", "\"n-quorate-8.default.svc.cluster.local\""];
    assert_contains(&secrets, &["kind: Certificate", "secretName: \"n-quorate-tls\""]);
    assert_contains(&secrets, &hosts);
    assert!(!secrets.contains("tls.key"), "{secrets}");
    assert_contains(&render("statefulset", EVERYTHING), &["secretName: \"n-quorate-tls\""]);
}

#[test]
fn all_alerts_select_the_job_of_the_service_monitor() {
    let objects = render("monitoring", EVERYTHING);
    let job = "\"quorate/default/n-quorate\"";
    assert_contains(&objects, &[&format!("replacement: {job}"), &format!("up{{job={job}}}")]);
    assert!(!objects.contains("(etcd|quorate)"), "{objects}");
    let alerts = fs::read_to_string(root().join("monitoring/alerts.yaml")).unwrap();
    assert_eq!(objects.matches(" alert: ").count(), alerts.matches(" alert: ").count());
    let metrics = Regex::new(r"\b(?:etcd|grpc_server|quorate)_[a-z_]+(\{\s*job=)?").unwrap();
    for metric in metrics.captures_iter(&alerts) {
        assert!(metric.get(1).is_some(), "{} selects no job", &metric[0]);
    }
    assert_contains(&objects, &["quorate.json: \"{", "panels"]);
}

#[test]
fn unsupported_values_are_accepted_if_they_are_switched_off() {
    let values = "disasterRecovery.enabled=false,disasterRecovery.pvc.size=2Gi,logLevel=info,\
        networkPolicy.allowExternalEgress=true,sidecars=null";
    assert_eq!(render("statefulset", values), render("statefulset", ""));
}

#[test]
fn all_jobs_are_small_and_have_a_deadline_and_annotations() {
    let values = format!(
        "{EVERYTHING},migration.step=cutOver,resources.requests.memory=28Gi,jobs.podAnnotations.a=b"
    );
    for file in ["resize", "rollout", "migration", "test"] {
        let job = render(file, &values);
        assert_contains(&job, &["activeDeadlineSeconds", "32Mi", r#""a":"b""#]);
        assert!(!job.contains("28Gi"), "{job}");
    }
    assert_contains(&render("resize", "resizeTimeout=1m10s"), &["activeDeadlineSeconds: 120\n"]);
}

#[test]
fn the_repair_job_outlives_its_pod() {
    let repair = render("rollout", "rollout.guard=false");
    assert_contains(&repair, &["\n  backoffLimit: 20\n"]);
}

#[test]
fn kubernetes_replaces_pods_only_without_the_guard() {
    for (values, strategy, has_deployment) in [
        ("", "OnDelete", true),
        ("persistence.enabled=false", "OnDelete", true),
        ("updateStrategy.type=OnDelete", "OnDelete", false),
        ("rollout.guard=false", "RollingUpdate", false),
    ] {
        let values = format!("--set=preview=true,readReplicas=1,{values}");
        let objects = helm(&["template", CHART, &values]).success();
        let strategy = format!("updateStrategy:\n    type: {strategy}\n");
        assert_eq!(objects.matches(&strategy).count(), 2, "{objects}");
        assert_eq!(objects.contains("kind: Deployment"), has_deployment, "{objects}");
    }
}

#[test]
fn no_role_is_created_without_the_rollout_jobs() {
    for repair in ["rollout.repair=false", "persistence.enabled=false"] {
        let values = format!("--set=preview=true,rollout.guard=false,{repair}");
        let objects = helm(&["template", CHART, &values]).success();
        assert!(!objects.contains("kind: Role"), "{objects}");
    }
}
