//! `quorate restore` of another cluster's data, between clusters from `quorate init`.

use quorate_testkit::{InitCluster, suggested_flag, wait_until};

/// A single server whose user `shop` may use `/shop/` with this password.
fn with_shop(password: &str) -> InitCluster {
    let cluster = InitCluster::form(1);
    cluster.retry(&format!("user add shop:{password}"));
    cluster.retry("role add shop");
    cluster.retry("role grant-permission shop readwrite /shop/ --prefix");
    cluster.retry("user grant-role shop shop");
    cluster.put("/shop/owner", password);
    cluster
}

/// The flags that read the backup of `source`.
fn backup_of(source: &InitCluster) -> String {
    source.wait_for_backup();
    let key = source.path("cluster/operator/backup.key");
    format!("--from={} --backup-key-file={}", source.path("backup").display(), key.display())
}

fn root_password(cluster: &InitCluster) -> String {
    cluster.shell("cat cluster/operator/root-password").success().trim().to_owned()
}

/// Whether a login can read `/shop/owner`.
fn opens(cluster: &InitCluster, user: &str, password: &str) -> bool {
    let login = format!("ETCDCTL_USER='{user}:{password}'");
    let script = format!(". cluster/operator/env; {login} quoratectl get /shop/owner");
    cluster.shell(&script).code == Some(0)
}

/// Production's passwords must not open staging, however often it is refreshed (USERS-1).
#[test]
fn a_refresh_keeps_the_users_of_staging() {
    let production = with_shop("production");
    let staging = with_shop("staging");
    let restore = format!("quorate restore --data-dir=DIR --yes {}", backup_of(&production));
    let refusal = staging.run_on(0, &restore).failure();
    assert!(refusal.contains("users: 2 with another password"), "{refusal}");
    assert_eq!(staging.get("/shop/owner"), "staging");

    let refresh = format!("{restore} {}", suggested_flag(&refusal, "--keep-auth"));
    for round in ["first", "second"] {
        production.put("/shop/owner", round);
        production.wait_for_backup();
        let text = staging.run_on(0, &refresh).success();
        assert!(text.contains("keys under \"/shop/\": 1 changed back\n"), "{text}");
        assert!(!text.contains("users: ") && !text.contains("Not included"), "{text}");
        staging.wait_complete();
        assert_eq!(staging.get("/shop/owner"), round);
        assert!(opens(&staging, "shop", "staging"));
        assert!(!opens(&staging, "shop", "production"));
        assert!(!opens(&staging, "root", &root_password(&production)));
    }
    assert_eq!(production.timelines().len(), 1);
}

/// After a disaster, the applications must be able to log in to the new cluster (USERS-1).
#[test]
fn a_new_cluster_takes_the_users_of_a_lost_one_without_a_flag_only_if_it_has_its_settings() {
    let mut lost = with_shop("production");
    lost.retry("snapshot save snapshot.db");
    let snapshot = lost.path("snapshot.db");
    let restore = format!("quorate restore --data-dir=DIR --yes --from={}", snapshot.display());

    let new = InitCluster::form(1);
    let flag = suggested_flag(&new.run_on(0, &restore).failure(), "--restore-auth");
    new.run_on(0, &format!("{restore} {flag}")).success();
    wait_until("the application's login", || opens(&new, "shop", "production"));
    assert!(opens(&new, "root", &root_password(&lost)));

    lost.wipe_all();
    lost.shell("rm -r backup/*").success();
    lost.start_all();
    lost.wait_complete();
    lost.run_on(0, &restore).success();
    wait_until("the application's login", || opens(&lost, "shop", "production"));
}
