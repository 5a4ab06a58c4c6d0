//! Compares plans with the directories that their commands write, for all options.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_backup::RecoveryTarget;
use quorate_store::{KeyEnd, KeyRange};

use super::states::{SOURCE, Writes};
use super::{MemorySite, SAMPLE_TIMELINE, assert_golden, restore_to};
use crate::plan::NewState;
use crate::{
    AuthChoice, Category, ItemChange, Options, Password, Rebuilt, Refusal, RescueStatus, Subject,
    rescue,
};

fn staging() -> Writes {
    let keys = Writes::default().key("/app/color", "red", 0).key("/app/same", "1", 0);
    let keys = keys.key("/test/a", "1", 0).key("/locks/staging", "s1", 1);
    keys.user("shop", "staging", 1).user("tester", "staging", 1).root("staging", 1)
}

fn production() -> Writes {
    let keys = Writes::default().key("/app/color", "blue", 0).key("/app/same", "1", 0);
    let keys = keys.key("/orders/1", "1", 0).key("/locks/production", "p1", 2);
    keys.user("shop", "production", 2).user("billing", "production", 2).root("production", 2)
}

fn restore_from_source() -> Options {
    Options {
        restore: Some(RecoveryTarget::Latest),
        from: vec![SOURCE.to_owned()],
        ignores_backup: true,
        ..Options::default()
    }
}

/// Every combination of the options that change the new state.
fn combinations() -> Vec<Options> {
    // A new option does not compile until it is in one of these groups.
    let Options {
        // These change the state, and are combined below.
        restore: _,
        from: _,
        auth: _,
        omits_leased_keys: _,
        keeps_leased_keys: _,
        bump_revision: _,
        // These only choose among sources, confirm the plan, or change its form.
        mode: _,
        applies: _,
        confirmed_timelines: _,
        confirmed_revision: _,
        lost: _,
        stop: _,
        timeline: _,
        backup_to: _,
        key_file: _,
        from_revision: _,
        closed: _,
        ignores_backup: _,
        is_latest_point: _,
        accepts_split_brain: _,
        is_verbose: _,
    } = Options::default();
    let rescue = Options { ignores_backup: true, ..Options::default() };
    let mut commands = vec![rescue.clone()];
    for auth in [AuthChoice::Restore, AuthChoice::Keep, AuthChoice::Omit] {
        commands.push(Options { auth, ..restore_from_source() });
        for at in [RecoveryTarget::Latest, RecoveryTarget::Revision(20)] {
            commands.push(Options { auth, restore: Some(at), ..rescue.clone() });
        }
    }
    let mut all = Vec::new();
    for command in commands {
        for omits_leased_keys in [false, true] {
            for bump_revision in [None, Some(1_000)] {
                all.push(Options {
                    omits_leased_keys,
                    keeps_leased_keys: !omits_leased_keys,
                    bump_revision,
                    ..command.clone()
                });
            }
        }
    }
    all
}

/// What clients can read of a state, without the comparison that the plan uses.
fn contents(state: &Rebuilt) -> BTreeMap<Subject, String> {
    let store = state.state_machine.store();
    let mut contents = BTreeMap::new();
    for row in store.scan(&KeyRange { start: Bytes::new(), end: KeyEnd::Open }, store.revision()) {
        let value = format!("{} {}", row.version.value().crc(), row.version.expiry().lease());
        contents.insert(Subject::Key(row.key.clone()), value);
    }
    for (id, lease) in store.leases() {
        contents.insert(Subject::Lease(*id), lease.ttl_s.to_string());
    }
    for (name, user) in store.auth().users().iter() {
        contents.insert(Subject::User(name.to_owned()), format!("{:?}", user.password));
    }
    for name in store.auth().roles().keys() {
        contents.insert(Subject::Role(name.to_owned()), String::new());
    }
    if store.auth().is_enabled() {
        contents.insert(Subject::Authentication, String::new());
    }
    contents
}

fn changes(old: &Rebuilt, new: &Rebuilt) -> BTreeMap<Subject, ItemChange> {
    let old = contents(old);
    let new = contents(new);
    let mut changes = BTreeMap::new();
    for subject in old.keys().chain(new.keys()) {
        let change = match (old.get(subject), new.get(subject)) {
            (old, new) if old == new => continue,
            (_, None) => ItemChange::Deleted,
            (None, _) => ItemChange::Added,
            _ if matches!(subject, Subject::User(_)) => ItemChange::Password,
            _ => ItemChange::Changed,
        };
        changes.insert(subject.clone(), change);
    }
    changes
}

/// The operator decides by the plan, so no option may apply only to the files (RESCUE-12).
#[test]
fn a_plan_describes_the_written_state_with_any_options() {
    let staging = staging();
    let production = production();
    for options in combinations() {
        let mut site = MemorySite::with_writes(&staging);
        site.give(&production, Some(2));
        let old = site.local_state();
        let (outcome, text) = site.run(&options, 0xa);
        let (result, result_text) = site.run(&outcome.next_options(&options), 0xa);
        assert!(result.cluster.is_some(), "{options:?}\n{result_text}");
        let new = site.local_state();

        // A rescue replaces no other timeline, so only its options lose anything.
        let category = if options.restore.is_some() { Category::Lost } else { Category::LeftOut };
        let lists = outcome.plan.items.iter().filter(|items| items.category == category);
        let listed: BTreeMap<_, _> = lists.flat_map(|items| items.changes.clone()).collect();
        assert_eq!(listed, changes(&old, &new), "{options:?}\n{text}");

        let planned = outcome.plan.new_state.unwrap();
        let store = new.state_machine.store();
        let NewState { source_revision, last_write, .. } = planned;
        let written = NewState { source_revision, last_write, ..NewState::new(store, store) };
        assert_eq!(planned, written, "{options:?}");
        if let Some(bump) = options.bump_revision {
            assert_eq!(store.revision().get(), source_revision + bump);
        }
        if options.auth == AuthChoice::Keep {
            assert_eq!(store.auth(), old.state_machine.store().auth());
        }
    }
}

#[test]
fn a_refresh_of_staging_begins_with_its_losses_by_prefix() {
    let mut site = MemorySite::with_writes(&staging());
    site.give(&production(), Some(2));
    let options = Options { omits_leased_keys: true, ..restore_from_source() };
    let (_, refusal) = site.run(&options, 0xa);
    let plan = site.follow_plan(&Options { auth: AuthChoice::Keep, ..options }, 0xa);
    assert_golden("staging.txt", &format!("{refusal}\n\n---\n{plan}"));
}

/// Neither production's passwords open staging, nor is a recovered application locked out, without
/// the operator's choice (USERS-1).
#[test]
fn the_users_need_a_choice_only_if_another_clusters_would_take_access_away() {
    const RELATED_BACKUP: Option<u64> = Some(1);
    const OTHER_BACKUP: Option<u64> = Some(2);
    const SNAPSHOT: Option<u64> = None;
    let open = Writes::default().key("/app/color", "red", 0);
    let earlier = open.clone().user("former", "staging", 1).root("staging", 1);
    let fresh = Writes::default().root("staging", 3);
    for (case, current, source, origin, needs_choice) in [
        ("own backup in --from", &staging(), &earlier, RELATED_BACKUP, false),
        ("backup of the cluster's original", &staging(), &production(), RELATED_BACKUP, true),
        ("own snapshot", &staging(), &earlier, SNAPSHOT, false),
        ("other backup", &staging(), &production(), OTHER_BACKUP, true),
        ("other snapshot", &staging(), &production(), SNAPSHOT, true),
        ("other backup with a copy of root", &staging(), &earlier, OTHER_BACKUP, true),
        ("the same users", &staging(), &staging(), OTHER_BACKUP, false),
        ("users would go", &staging(), &open, SNAPSHOT, true),
        ("users would come", &open, &production(), SNAPSHOT, true),
        ("no users on either side", &open, &open, OTHER_BACKUP, false),
        ("unused cluster", &Writes::default(), &production(), SNAPSHOT, false),
        ("new cluster, other root password", &fresh, &production(), SNAPSHOT, true),
        ("new cluster, same root password", &fresh, &staging(), SNAPSHOT, false),
        ("new cluster, which adds root again", &fresh, &open, SNAPSHOT, false),
    ] {
        let mut site = MemorySite::with_writes(current);
        site.give(source, origin);
        let mut settings = site.settings(0xa);
        settings.root_password = Some(Password("staging".to_owned()));
        let options = Options { omits_leased_keys: true, ..restore_from_source() };
        let refusal = rescue(&mut site, &settings, &options).unwrap().plan.refusal;
        assert_eq!(refusal, needs_choice.then_some(Refusal::OtherUsers), "{case}");
    }
}

/// A point-in-time restore must also be able to undo a change of root's password.
#[test]
fn a_point_in_the_servers_own_backup_needs_no_choice_of_users() {
    let options = Options { ignores_backup: true, omits_leased_keys: true, ..restore_to(20) };
    let mut site = MemorySite::with_timeline(&staging(), SAMPLE_TIMELINE.parse().unwrap());
    assert_eq!(site.run(&options, 0xa).0.plan.refusal, None);
    let mut unrelated = MemorySite::with_writes(&staging());
    assert_eq!(unrelated.run(&options, 0xa).0.plan.refusal, Some(Refusal::OtherUsers));
}

/// The source with the newest data may vanish while the operator reads the plan.
#[test]
fn a_confirmation_refuses_older_data_than_its_plan_has_shown() {
    let earlier = Writes::default().key("/app/color", "red", 0);
    let mut site = MemorySite::with_writes(&earlier.clone().key("/app/size", "small", 0));
    let options = Options { ignores_backup: true, ..Options::default() };
    let report = site.run(&options, 0xa).0.report(&site.settings(0xa), &options);
    let RescueStatus::Planned { confirmation, .. } = report.status else { panic!("{report:?}") };
    let (outcome, _) = MemorySite::with_writes(&earlier).run(&confirmation, 0xa);
    assert_eq!(outcome.plan.refusal, Some(Refusal::OlderData { planned: 3, found: 2 }));
    assert!(outcome.fenced.is_empty());
}

#[test]
fn users_that_cannot_be_read_are_not_taken_for_none() {
    let mut site = MemorySite::new("a");
    site.give(&production(), None);
    let (outcome, text) = site.run(&Options { auth: AuthChoice::Keep, ..restore_from_source() }, 1);
    assert_eq!(outcome.plan.refusal, Some(Refusal::UnknownUsers), "{text}");
    assert!(text.starts_with("The loss cannot be fully known"), "{text}");
}
