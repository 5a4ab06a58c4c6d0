//! `quoratectl changes --deleted` and the filters.

use quorate_testkit::{Member, base64, int, wait_until};
use serde_json::{Value, json};

const ENCRYPTED: &str = "k8s:enc:aescbc:v1:key:x";
const DEFINITION: &str = "apiextensions.k8s.io/customresourcedefinitions/cats.x.io";

fn object(metadata: &Value) -> String {
    json!({"apiVersion": "v1", "kind": "Thing", "metadata": metadata}).to_string()
}

fn put(member: &Member, path: &str, value: &str) {
    member.put(&format!("/registry/{path}"), value);
}

fn delete(member: &Member, prefix: &str) {
    let [key, end] = ["", "~"].map(|last| base64(format!("/registry/{prefix}{last}")));
    member.call("kv/deleterange", json!({"key": key, "range_end": end}));
}

fn create_and_delete(member: &Member, path: &str, value: &str) {
    put(member, path, value);
    delete(member, path);
}

/// The first line of each incident, without its time.
fn titles(text: &str) -> Vec<&str> {
    let lines = text.lines().filter_map(|line| line.split_once("Z  "));
    lines.map(|(_, title)| title).collect()
}

/// Prunes and then uninstalls an encrypted release with a CRD. Returns when that began.
fn uninstall(member: &Member) -> String {
    let secret = |number| format!("secrets/ops/sh.helm.release.v1.zoo.v{number}");
    let annotations =
        json!({"meta.helm.sh/release-name": "zoo", "meta.helm.sh/release-namespace": "ops"});
    let installed = object(&json!({"annotations": annotations}));
    (1..=3).for_each(|number| put(member, &secret(number), ENCRYPTED));
    put(member, DEFINITION, &installed);
    delete(member, &secret(1));
    put(member, &secret(3), ENCRYPTED);
    let began = member.revision();
    create_and_delete(member, "clusterroles/zoo", &installed);
    put(
        member,
        DEFINITION,
        &object(&json!({"annotations": annotations, "deletionTimestamp": "now"})),
    );
    delete(member, "secrets/ops/");
    create_and_delete(member, "x.io/cats/home/tom", &object(&json!({})));
    delete(member, DEFINITION);
    began.to_string()
}

/// DELETIONS-1, LOOKBACK-3.
#[test]
fn deletions_are_the_same_in_the_store_and_the_backup_which_only_root_reads() {
    let [mut member] = Member::group();
    let backup = member.path("backup").display().to_string();
    member.start(&[&format!("--backup-to={backup}"), "--bcrypt-cost=4"]);
    member.wait_ready();
    let ctl = |line: &str| member.ctl(&line.split(' ').collect::<Vec<_>>()).success();
    let upload = || {
        let text = format!("complete up to revision {},", member.revision());
        wait_until(&text, || member.ctl(&["backup", "status"]).text.contains(&text));
    };
    upload();
    let plain = object(&json!({}));
    put(&member, "namespaces/shop", &plain);
    create_and_delete(&member, "services/specs/shop/web", &plain);
    put(&member, "namespaces/shop", &object(&json!({"deletionTimestamp": "now"})));
    create_and_delete(&member, "services/specs/shop/web", &plain);
    create_and_delete(
        &member,
        "pods/shop/a",
        &object(&json!({"ownerReferences": [{"controller": true}]})),
    );
    delete(&member, "namespaces/shop");
    create_and_delete(&member, "ipaddresses/10.0.0.1", ENCRYPTED);
    create_and_delete(&member, "configmaps/a/kube-root-ca.crt", ENCRYPTED);
    let began = uninstall(&member);
    member.put("last", "");

    let list = ctl("changes --deleted");
    let expected = [
        "Helm release zoo in ops (5 objects)",
        "namespace/shop (2 objects)",
        "service/web in shop",
    ];
    assert_eq!(titles(&list), expected);
    for command in [
        format!("--release zoo -n ops --since {began} --encryption"),
        "service/web -n shop --at 3 --apply".to_owned(),
    ] {
        assert!(list.contains(&command), "{list}");
    }
    assert_eq!(ctl("changes -n shop --deleted --all").lines().count(), 4);
    assert_eq!(ctl("changes --kind svc --deleted --all").lines().count(), 2);

    upload();
    ctl(&format!("compaction {}", member.revision()));
    assert_eq!(ctl("changes --deleted"), list);
    assert!(ctl("recover service/web -n shop --at 3").contains("kind: Thing"));
    assert_eq!(titles(&ctl(&format!("changes --deleted --from-backup={backup}"))), expected);
    assert_eq!(titles(&ctl("changes --deleted -n shop --since=1d")), expected[1..]);
    assert_eq!(titles(&ctl("changes --deleted --until=4")), expected[2..]);

    for line in [
        "user add root:r",
        "user add ann:a",
        "role add all",
        "role grant-permission all read / --prefix",
        "user grant-role ann all",
        "auth enable",
    ] {
        ctl(line);
    }
    let restricted = ctl("--user=ann:a changes --deleted");
    assert!(titles(&restricted).is_empty() && restricted.contains("are compacted"));
    assert_eq!(ctl("--user=root:r changes --deleted"), list);
}

/// A member that has backed up and compacted a v2 write, 300 versions of `k`, and a deletion.
fn compacted_member() -> Member {
    let [mut member] = Member::group();
    member.start(&[&format!("--backup-to={}", member.path("backup").display())]);
    member.wait_ready();
    let upload = |member: &Member| {
        let text = format!("complete up to revision {},", member.revision());
        wait_until(&text, || member.ctl(&["backup", "status"]).text.contains(&text));
    };
    upload(&member);
    member.v2("PUT", "keys/other", "value=1");
    (0..300).for_each(|number| _ = member.put("k", &format!("{number:9000}")));
    create_and_delete(&member, "secrets/shop/web", ENCRYPTED);
    let revision = member.put("last", "");
    upload(&member);
    assert!(member.ctl(&["backup", "status"]).success().contains("a restore would take about"));
    member.call("kv/compaction", json!({"revision": revision}));
    member
}

#[test]
fn a_member_pages_through_its_backup_after_a_v2_write() {
    let member = compacted_member();
    assert_eq!(titles(&member.ctl(&["changes", "--deleted"]).success()), ["secret/web in shop"]);
    let revisions = |list: &Value| -> Vec<i64> {
        list.as_array().into_iter().flatten().map(|item| int(&item["revision"])).collect()
    };
    let history = member.ctl(&["history", "k", "--limit=1000"]).success();
    let versions =
        history.lines().filter_map(|line| line.strip_prefix("revision ")?.split_once(','));
    let versions: Vec<i64> = versions.map(|(revision, _)| revision.parse().unwrap()).collect();
    assert!(versions.iter().copied().eq((3..303).rev()), "{versions:?}");
    let mut request =
        json!({"prefix": base64("k"), "since": {"revision": 2}, "with_backup": true, "limit": 50});
    let mut changes = Vec::new();
    loop {
        let page = member.call("inspect/revisions", request.clone());
        assert!(page["gaps"].is_null(), "{page}");
        changes.extend(revisions(&page["revisions"]));
        request["next_revision"] = page["next_revision"].clone();
        if page["next_revision"].is_null() {
            break;
        }
    }
    assert!(changes.iter().copied().eq((3..303).rev()), "{changes:?}");
}

/// LOOKBACK-1. The ballast takes 3/4 of the limit, where a search is refused. That leaves 40 MB
/// before the member would close the client's connection.
#[test]
#[cfg(target_os = "linux")]
fn a_search_that_does_not_fit_the_memory_names_the_command_of_the_client() {
    let mut member = compacted_member();
    crate::preload::preload(&mut member, include_str!("ballast.c"));
    member.flags.push("--memory-limit-bytes=320000000".to_owned());
    member.restart();
    member.wait_ready();
    let command =
        format!("`quoratectl changes --deleted --from-backup {}`", member.path("backup").display());
    let text = member.ctl(&["changes", "--deleted", "-n", "shop"]).failure();
    assert!(text.contains("not have enough memory") && text.contains(&command), "{text}");
}

#[test]
fn a_namespace_is_listed_despite_too_many_deletions_in_others() {
    let [member] = quorate_testkit::cluster(&["--max-txn-ops=1000"]);
    let create = |count, name: &str| {
        let key = |number| base64(format!("/registry/secrets/a/{name}{number}"));
        let put = |number| json!({"request_put": {"key": key(number), "value": base64(ENCRYPTED)}});
        member.call("kv/txn", json!({"success": (0..count).map(put).collect::<Vec<_>>()}));
    };
    create(1_000, "s");
    delete(&member, "secrets/");
    assert_eq!(titles(&member.ctl(&["changes", "--deleted"]).success()).len(), 20);
    let first = member.ctl(&["changes", "--deleted", "--limit=1"]).success();
    assert!(titles(&first).len() == 1 && first.contains("older incidents"));
    ('a'..='t').for_each(|letter| create(10, &letter.to_string().repeat(100_000)));
    delete(&member, "secrets/");
    assert!(
        member.ctl(&["changes", "--deleted"]).success().contains("the list is complete only after")
    );
    create_and_delete(&member, "secrets/shop/web", ENCRYPTED);
    let list = member.ctl(&["changes", "--deleted", "-n", "shop"]).success();
    assert_eq!(titles(&list), ["secret/web in shop"]);
}

#[test]
fn deletions_are_recovered_from_the_store_while_the_backup_fails() {
    let [mut member] = Member::group();
    let backup = member.path("backup");
    member.start(&[&format!("--backup-to={}", backup.display())]);
    member.wait_ready();
    let wait_for = |text: &str| {
        wait_until(text, || member.ctl(&["backup", "status"]).text.contains(text));
    };
    wait_for("complete up to revision 1,");
    // An upload may create the directory again in between.
    wait_until("a file replaces the backup", || {
        _ = std::fs::remove_dir_all(&backup);
        std::fs::write(&backup, "").is_ok()
    });
    create_and_delete(&member, "configmaps/shop/web", &object(&json!({})));
    wait_for("is failing on");
    let list = member.ctl(&["changes", "--deleted"]).success();
    assert!(list.contains("web -n shop --since 3 --apply"), "{list}");
    let manifest = member.ctl(&["recover", "configmap/web", "-n", "shop", "--since=3"]).success();
    assert!(manifest.contains("kind: Thing"), "{manifest}");
}
