//! Reading one store without the others (SELECTION-1).

use quorate_log::Disk;
use quorate_store::auth::User;
use quorate_store::job::{Action, JobId, Kind, Plan};
use quorate_store::tenant::{Change, Tenant};
use quorate_store::{Alarm, AlarmBy, AlarmKind, Auth, ReplicatedState, Store, mirror};

use super::*;

/// The result of reading a store.
struct Reading {
    restored: Restored,
    /// The content of all temporary files.
    files: Vec<u8>,
}

impl Reading {
    fn has_written(&self, text: &str) -> bool {
        let mut windows = self.files.windows(text.len());
        windows.any(|window| window == text.as_bytes())
    }

    /// The stores that have any version in memory.
    fn loaded_stores(&self) -> Vec<u64> {
        let stores = self.restored.state_machine.state().walked_stores();
        let loaded = stores.filter(|(_, store)| store.history_len() > 0);
        loaded.map(|(id, _)| id.0).collect()
    }
}

impl Source {
    /// Tenant `n` has the id and the store `n`. Each store has the key `copied`, in a full copy.
    fn with_tenants(names: &[&str]) -> Self {
        let mut source = Self::new();
        for (id, name) in (1..).zip(names) {
            source.change(Change::Create(Tenant::new(id, *name)));
            source.put(id, "copied");
        }
        source.put(0, "copied");
        source.upload();
        source.copy(0).finish(&|| {}).unwrap();
        source
    }

    fn request(&mut self, store: u64, operation: &Operation) {
        self.apply_in(StoreId(store), &Requester::Anonymous, operation, 1);
    }

    fn change(&mut self, change: Change) {
        self.request(0, &Operation::Tenant(change));
    }

    fn put(&mut self, store: u64, key: &'static str) {
        let put = Put {
            key: key.into(),
            value: Blob::new(format!("the long value {key} of store {store}").into()),
            lease: 0,
            prev_kv: true,
            ignore_value: false,
            ignore_lease: false,
        };
        self.request(store, &Operation::Put(put));
    }

    /// Starts a job for a tenant that has its first instance.
    fn start(&mut self, job: u64, kind: Kind, (id, name): (u64, &str)) {
        let (tenant, command) = (Tenant::new(id, name), String::new());
        let plan = Plan { kind, tenant, command };
        let (id, action) = (JobId(job), Action::Start(Box::new(plan)));
        self.change(Change::Job { id, action });
    }

    /// Copies one key into the store of a job, at revision 2.
    fn fill(&mut self, job: u64) {
        let store = self.state_machine.state().job_store(JobId(job)).unwrap();
        let after = quorate_store::Revision::FIRST;
        let revision = after.next();
        let write = mirror::Write {
            revision,
            sub: 0,
            key: "restored".into(),
            create: revision,
            version: 1,
            lease: 0,
            value: Blob::new(format!("the long value of store {}", store.0).into()),
        };
        let batch = mirror::Batch {
            after,
            revision,
            compacted: -1,
            leases: Vec::new(),
            writes: vec![write],
        };
        for operation in [begin_mirror(), Operation::Mirror(mirror::Change::Write(batch))] {
            self.apply_in(store, &Requester::Job(JobId(job)), &operation, 1);
        }
    }

    /// Commits a job whose store has revision 2.
    fn commit(&mut self, job: u64) {
        let action = Action::Commit { revision: quorate_store::Revision::new(2), bump_revision: 0 };
        self.change(Change::Job { id: JobId(job), action });
    }

    fn no_space(&mut self, raise: bool) {
        let (member, kind, by) = (1, AlarmKind::NoSpace, AlarmBy::Client);
        let alarm = Alarm { member, kind };
        self.request(0, &Operation::Alarm { alarm, raise, by });
    }

    /// Reads the last state of a store, and compares it with that in the cluster.
    fn read(&self, tenant: Option<&str>) -> Result<Reading, BackupError> {
        let disks = RefCell::new(Vec::new());
        let new_journal = || {
            let journal = journal();
            disks.borrow_mut().push(journal.disk().clone());
            Ok(journal)
        };
        let backup = (&self.repository, &self.catalog());
        let (restored, mut journal) = restore_store(backup, tenant, Latest, &new_journal)?;
        journal.sync().unwrap();

        let cluster = self.state_machine.state();
        let id = tenant.map_or(Some(StoreId::DEFAULT), |name| cluster.find_by_name(name));
        assert_eq!(Some(restored.store), id);
        let content = |state: &ReplicatedState, values: &dyn Values| {
            let store = state.get(restored.store).unwrap();
            let versions = store.changes(store.oldest_unpurged()).map(|change| {
                let version = store.version_at(&change.key, change.revision).unwrap();
                Store::key_value(&change.key, version, values).unwrap()
            });
            (state.head_of(store), versions.collect::<Vec<_>>())
        };
        let values = DiskValues(journal.disk().clone());
        let actual = content(restored.state_machine.state(), &values);
        assert_eq!(actual, content(cluster, &self.log));
        assert_eq!(restored.state_machine.time(), self.state_machine.time());

        let mut files = Vec::new();
        for disk in disks.take() {
            for name in disk.list().unwrap() {
                let mut file = vec![0; disk.len(&name).unwrap() as usize];
                disk.read_at(&name, 0, &mut file).unwrap();
                files.append(&mut file);
            }
        }
        Ok(Reading { restored, files })
    }
}

fn begin_mirror() -> Operation {
    Operation::Mirror(mirror::Change::Begin {
        source: 9,
        complete_at: quorate_store::Revision::FIRST,
        attempt: 0,
    })
}

#[test]
fn reading_one_store_neither_keeps_nor_writes_the_values_of_others() {
    let mut source = Source::with_tenants(&["a", "b"]);
    source.change(Change::Create(Tenant::new(3, "c")));
    (0..4).for_each(|store| source.put(store, "logged"));
    // A skipped command still advances the time, from which v2 TTLs are computed.
    source.apply_in(StoreId(2), &Requester::Member, &Operation::Tick, 50);
    source.upload();
    for (id, tenant) in (0..).zip([None, Some("a"), Some("b"), Some("c")]) {
        let reading = source.read(tenant).unwrap();
        assert_eq!(reading.loaded_stores(), [id]);
        for store in 0..4 {
            let text = format!("of store {store}");
            assert_eq!(reading.has_written(&text), store == id, "{tenant:?}: {text}");
        }
    }
}

#[test]
fn the_alarms_and_users_of_a_skipped_default_store_decide_commands() {
    let mut source = Source::with_tenants(&["a"]);
    source.no_space(true);
    source.put(1, "refused");
    source.no_space(false);
    source.put(1, "logged");
    let (root, password) = (|| "root".to_owned(), None);
    for change in [
        quorate_store::auth::Change::AddUser { name: root(), password },
        quorate_store::auth::Change::GrantRole { user: root(), role: root() },
        quorate_store::auth::Change::Enable,
    ] {
        source.request(0, &Operation::Auth(change));
    }
    source.change(Change::Delete { id: 1 });
    source.put(1, "last");
    source.upload();
    let reading = source.read(Some("a")).unwrap();
    assert_eq!(reading.restored.head.revision.get(), 4);
    assert_eq!(reading.loaded_stores(), [1]);
}

#[test]
fn a_restored_tenant_is_read_from_its_new_store_beside_a_restored_neighbour() {
    let mut source = Source::with_tenants(&["a", "b", "moved"]);
    source.start(10, Kind::Restore, (2, "b"));
    source.fill(10);
    source.commit(10);
    source.start(11, Kind::MoveOut, (3, "moved"));
    source.commit(11);
    source.change(Change::Delete { id: 3 });
    source.upload();
    source.start(12, Kind::Restore, (1, "a"));
    source.put(4, "logged");
    source.fill(12);
    source.commit(12);
    source.put(5, "last");
    source.upload();
    let reading = source.read(Some("a")).unwrap();
    assert_eq!(reading.restored.store, StoreId(5));
    assert!((2..5).all(|store| !reading.has_written(&format!("of store {store}"))));
}

/// SELECTION-1
#[test]
fn a_refusal_that_depends_on_a_skipped_store_does_not_shift_the_ids_of_later_stores() {
    let mut source = Source::with_tenants(&["b", "c"]);
    source.change(Change::Create(Tenant::new(3, "copy")));
    source.apply_in(StoreId(3), &Requester::Member, &begin_mirror(), 1);
    // It is refused, but would create a store if the tenant were not a mirror.
    source.start(10, Kind::Restore, (3, "copy"));
    for (id, name) in [(4, "a"), (5, "d")] {
        source.change(Change::Create(Tenant::new(id, name)));
        source.put(id, "logged");
    }
    source.upload();
    let reading = source.read(Some("a")).unwrap();
    assert_eq!(reading.restored.store, StoreId(4));
    assert!(!reading.has_written("of store 2") && !reading.has_written("of store 5"));
}

/// SELECTION-1
#[test]
fn a_commit_that_a_stub_refuses_does_not_shift_the_ids_of_later_stores() {
    let mut source = Source::with_tenants(&["b", "c"]);
    source.start(10, Kind::Restore, (1, "b"));
    source.fill(10);
    source.commit(10);
    // Both would be refused if the job were still running.
    source.change(Change::Delete { id: 1 });
    for (store, name) in [(4, "b"), (5, "a")] {
        source.change(Change::Create(Tenant::new(store, name)));
        source.put(store, "logged");
    }
    source.upload();
    let reading = source.read(Some("a")).unwrap();
    assert_eq!(reading.restored.store, StoreId(5));
    assert!(!reading.has_written("of store 2"));
}

#[test]
fn a_refused_migration_into_a_skipped_default_store_does_not_change_its_users() {
    let mut source = Source::new();
    source.change(Change::Create(Tenant::new(1, "a")));
    source.upload();
    source.copy(0).finish(&|| {}).unwrap();
    // Without this key, the next two commands would succeed, and the alarm would be refused.
    source.put(0, "logged");
    let root = ("root".to_owned(), User::new(None, ["root".to_owned()]));
    let users = mirror::Change::Users(Auth::imported(true, 0, [], [root]).into());
    source.request(0, &begin_mirror());
    source.request(0, &Operation::Mirror(users));
    source.no_space(true);
    source.put(1, "refused");
    source.upload();
    let reading = source.read(Some("a")).unwrap();
    assert_eq!(reading.restored.head.revision.get(), 1);
}

#[test]
fn digests_are_compared_until_a_command_is_skipped() {
    let mut source = Source::with_tenants(&["a", "b"]);
    source.put(1, "logged");
    source.upload();
    assert!(source.read(Some("a")).is_ok());
    let (catalog, mut content) = (source.catalog(), Vec::new());
    LogEntries::encode(1, source.log.0.last().unwrap(), &mut content);
    let wrong_digest = LogEntries::put(catalog.log.last().unwrap(), content, Some(0));
    source.store.execute(wrong_digest).unwrap();
    let is_corrupt = |tenant| matches!(source.read(tenant), Err(BackupError::Corrupt(..)));
    assert!(is_corrupt(Some("a")));
    assert!(source.read(Some("b")).is_ok());
    let copy = catalog.copies[0].name();
    source.repository.put(&copy, vec![0; 8]).unwrap();
    assert!(is_corrupt(Some("b")) && is_corrupt(None));
}
