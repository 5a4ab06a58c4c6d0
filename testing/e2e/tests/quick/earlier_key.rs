//! An operator follows the printed advice to a time before `quorate init` changed the backup key.

use quorate_testkit::{InitCluster, suggestion};

#[test]
fn every_way_back_leads_to_the_location_with_the_earlier_key() {
    let mut cluster = InitCluster::form(1);
    let first = cluster.put("key", "first");
    let changes = cluster.retry("changes");
    let time = changes.split(' ').next().unwrap();
    let last = cluster.put("key", "second");
    cluster.retry(&format!("compaction {last} --physical"));
    cluster.wait_for_backup();
    cluster.shell("quorate init --hosts=127.0.0.1 --backup-to=\"$PWD/backup-2\"").success();
    cluster.start_all();
    cluster.wait_complete();
    cluster.wait_for_backup();

    for command in [
        format!("undo key --to {time} --yes"),
        format!("get key --rev {time}"),
        format!("history key --before {last}"),
        format!("changes --since {first} --until {first}"),
        "get key --from-backup backup --backup-key-file cluster/operator/backup.key".to_owned(),
    ] {
        let flags = suggestion(&cluster.ctl(&command).failure(), "  --from-backup");
        let value = cluster.ctl(&format!("get key --rev {time} {flags}")).success();
        assert!(value.contains("first"), "{command}: {value}");
    }

    let restore = "quorate restore --data-dir=DIR";
    let list = cluster.run_on(0, &format!("{restore} --list")).success();
    let list = cluster.shell(&suggestion(&list, "quorate restore --data-dir")).success();
    assert!(list.contains(&format!("to revision {last}")), "{list}");

    let mut advice = String::new();
    for flags in
        [format!("--at={first}"), format!("--from backup --at={time}"), format!("--at={time}")]
    {
        let refusal = cluster.run_on(0, &format!("{restore} {flags}")).failure();
        advice = suggestion(&refusal, "quorate restore --data-dir");
        cluster.shell(&advice).success();
    }
    cluster.follow_plan(0, &advice);
    cluster.wait_complete();
    assert_eq!(cluster.get("key"), "first");
    cluster.wait_for_backup();
}
