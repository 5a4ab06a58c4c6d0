//! `quoratectl du` with Kubernetes' objects.

use quorate_testkit::{Member, cluster};

/// The rows of each list, as `KEYS NAME` or `WRITES KEY`.
fn lists(member: &Member, arguments: &[&str]) -> Vec<Vec<String>> {
    let text = member.ctl(&[&["du"], arguments].concat()).success();
    let row = |line: &str| {
        let cells = line.split("  ").map(str::trim);
        match cells.filter(|cell| !cell.is_empty()).collect::<Vec<_>>()[..] {
            [_, _, _, count, name] | [count, _, name] => format!("{count} {name}"),
            _ => panic!("{text}"),
        }
    };
    let lists = text.split("\n\n");
    lists.map(|list| list.lines().map(row).collect()).collect()
}

#[test]
fn kubernetes_objects_are_grouped_by_kind_namespace_and_writes() {
    let [member] = cluster(&[]);
    member.put("/app/a", "");
    assert_eq!(lists(&member, &[]), [["KEYS NAME", "1 /app/", "1 (all)"]]);
    for (key, bytes) in [
        ("example.com/widgets/shop/a", 9_000),
        // Not an object, but between their keys.
        ("health", 50_000),
        ("minions/node-1", 0),
        ("minions/node-1", 0),
        ("minions/node-1", 0),
        ("pods/bank/a", 3_000),
        ("pods/shop/a", 3_000),
        ("pods/shop/b", 1_000),
        ("pods/shop/b", 1_000),
    ] {
        member.put(&format!("/registry/{key}"), &"x".repeat(bytes));
    }
    member.put("/second/pods/other/a", "");

    let all = lists(&member, &["--limit=3"]);
    let kinds = ["1 widgets.example.com", "3 pods", "1 nodes", "5 (all)"];
    assert_eq!(all[1], [&["KEYS KIND"], &kinds[..]].concat());
    let namespaces = ["3 shop", "1 bank", "1 (none)", "5 (all)"];
    assert_eq!(all[2], [&["KEYS NAMESPACE"], &namespaces[..]].concat());
    let writes = ["3 /registry/minions/node-1", "2 /registry/pods/shop/b"];
    assert_eq!(all[3][1..3], writes);

    let only = |arguments: &[&str]| lists(&member, arguments).concat().split_off(1);
    assert_eq!(only(&["--by=kind"]), kinds);
    let pods = only(&["--by=namespace", "/registry/pods/"]);
    assert_eq!(pods, ["2 shop", "1 bank", "3 (all)"]);
    let second = only(&["--by=namespace", "--etcd-prefix=/second/"]);
    assert_eq!(second, ["1 other", "1 (all)"]);
    let largest = only(&["--by=key", "--limit=1"]);
    assert_eq!(largest, ["1 /registry/health", "8 (all)"]);
    assert_eq!(only(&["--by=writes", "/app/"]), ["1 /app/a", "1 (all)"]);
    let json = member.ctl(&["du", "-w", "json"]).success();
    serde_json::from_str::<serde_json::Value>(&json).expect("one document");
}
