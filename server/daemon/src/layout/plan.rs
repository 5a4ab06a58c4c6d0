//! Decides which steps hand a data directory from etcd to Quorate, or back. No I/O.
//!
//! Each direction has one atomic step that changes the owner: [`SwapStep::ExchangeLog`] and
//! [`SwapStep::InstallLog`]. After a kill, [`recover`] undoes the steps before it, or does the
//! rest.
//!
//! SWAP-1: until etcd is locked out, its files are unchanged, and each start imports them anew.
//! SWAP-2: etcd is locked out after the imported member has committed an entry, and before any
//!     port is served.
//! SWAP-3: only copies are deleted: an import that has served nobody, or an unfinished export.

/// The state of Quorate's files.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Data {
    Absent,
    /// An import, possibly incomplete, that has served nobody.
    Provisional,
    Live,
    /// A revert has copied them into etcd's database.
    Exported,
}

/// What a data directory contains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contents {
    pub(super) data: Data,
    /// `member/wal` has a log, so etcd can start.
    pub(super) has_etcd_log: bool,
    /// `member/snap/db` exists, and is not part of the marker.
    pub(super) has_etcd_database: bool,
    /// [`SwapStep::ExchangeLog`] is done, but not [`SwapStep::KeepOriginal`].
    pub(super) is_exchanged: bool,
    /// [`SwapStep::Export`] has begun, and its directory still exists.
    pub(super) has_export: bool,
}

impl Contents {
    /// Whether Quorate's files have the current data.
    pub(super) fn is_ours(self) -> bool {
        match self.data {
            Data::Absent => false,
            Data::Provisional => self.is_exchanged,
            Data::Live => true,
            Data::Exported => !self.has_etcd_log,
        }
    }
}

/// A durable change of the directory. docs/formats/swap.md names the files of each.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SwapStep {
    Import,
    DiscardImport,
    PrepareMarker,
    ExchangeLog,
    ConfirmImport,
    MoveDatabase,
    KeepOriginal,
    Mark,
    MarkWalDir,
    Export,
    InstallDatabase,
    FlagExported,
    InstallLog,
    CancelRevert,
    RemoveExport,
    Retire,
}

/// Why a directory is left as it is.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum Conflict {
    /// etcd's log is elsewhere, so etcd could not be locked out.
    #[error(
        "it contains an etcd database but no write-ahead log in member/wal. If etcd ran with \
         --wal-dir, move that directory to member/wal and remove the flag"
    )]
    NoLog,
    /// No note would keep etcd from replaying that log.
    #[error(
        "--wal-dir contains an etcd log, from which etcd could later serve stale data. Move it \
         elsewhere, or move it to member/wal to import it"
    )]
    OtherLog,
    /// Both layouts have data.
    #[error(
        "it contains data from two Quorate members, one at the top level and one in \
         member/quorate: move the one you do not need elsewhere"
    )]
    TwoLayouts,
    /// An etcd has run beside Quorate's files, or a snapshot was restored there.
    #[error(
        "it contains Quorate's data, and an etcd store that may have other writes. To keep \
         Quorate's, move member/wal and member/snap elsewhere. To keep etcd's, move them to the \
         same paths in an empty data directory, and use that one"
    )]
    TwoStores,
    /// There is nothing to revert.
    #[error("it is not a Quorate data directory: pass the server's --data-dir")]
    NoData,
}

/// The steps of a server's start.
#[derive(Debug, Default)]
pub(super) struct Start {
    pub(super) needs_import: bool,
    pub(super) before_serving: Vec<SwapStep>,
}

impl Start {
    /// Also locks out an etcd with `--wal-dir`, which does not look into `member/wal`.
    pub(super) fn guard_wal_dir(&mut self, has_other_log: bool) -> Result<(), Conflict> {
        if has_other_log {
            return Err(Conflict::OtherLog);
        }
        self.before_serving.push(SwapStep::MarkWalDir);
        Ok(())
    }
}

/// Finishes or undoes interrupted work. Precedes [`start`] and [`revert`].
pub(super) fn recover(contents: Contents) -> Vec<SwapStep> {
    let has_log = contents.has_etcd_log;
    let mut steps = match contents.data {
        // etcd is already locked out, so finish the import.
        Data::Provisional if contents.is_exchanged => vec![SwapStep::ConfirmImport],
        // SWAP-1: etcd may have written since.
        Data::Provisional if has_log => vec![SwapStep::DiscardImport],
        // etcd's log is installed and etcd may have run since, so finish the revert.
        Data::Exported if has_log => vec![SwapStep::RemoveExport, SwapStep::Retire],
        // etcd's log was never installed, so Quorate's files are still current. Roll back.
        Data::Live | Data::Exported if contents.has_export && !has_log => {
            vec![SwapStep::CancelRevert, SwapStep::RemoveExport]
        }
        Data::Absent | Data::Provisional | Data::Live | Data::Exported => Vec::new(),
    };
    if contents.is_exchanged {
        // With another log in place, the database belongs to that one.
        if !has_log {
            steps.push(SwapStep::MoveDatabase);
        }
        steps.push(SwapStep::KeepOriginal);
    }
    if contents.is_ours() {
        assert!(!steps.contains(&SwapStep::DiscardImport), "SWAP-3: the current data is deleted");
    }
    steps
}

/// Plans a start. Without `may_import`, the member itself refuses etcd's files.
pub(super) fn start(contents: Contents, may_import: bool) -> Result<Start, Conflict> {
    let is_of_etcd = contents.has_etcd_log || contents.has_etcd_database;
    match contents.data {
        Data::Absent if is_of_etcd && !may_import => Ok(Start::default()),
        Data::Absent if contents.has_etcd_log => {
            Ok(Start { needs_import: true, before_serving: lock_out(contents) })
        }
        Data::Absent if is_of_etcd => Err(Conflict::NoLog),
        // `recover` has resolved both states unless etcd's log is missing.
        Data::Provisional | Data::Exported => Err(Conflict::NoLog),
        Data::Absent | Data::Live => {
            Ok(Start { needs_import: false, before_serving: lock_out(contents) })
        }
    }
}

/// Plans the way back to etcd. There are no steps if the directory is etcd's already.
pub(super) fn revert(contents: Contents) -> Result<Vec<SwapStep>, Conflict> {
    match contents.data {
        Data::Absent if contents.has_etcd_log => Ok(Vec::new()),
        Data::Absent => Err(Conflict::NoData),
        Data::Provisional | Data::Exported => Err(Conflict::NoLog),
        Data::Live => {
            // etcd must not start on a half-written export. Installing its log lets it back in.
            let mut steps = lock_out(contents);
            steps.extend([
                SwapStep::Export,
                SwapStep::InstallDatabase,
                // Flag first: live data next to an etcd log would still count as Quorate's.
                SwapStep::FlagExported,
                SwapStep::InstallLog,
                SwapStep::RemoveExport,
                SwapStep::Retire,
            ]);
            Ok(steps)
        }
    }
}

fn lock_out(contents: Contents) -> Vec<SwapStep> {
    if contents.has_etcd_log {
        vec![
            SwapStep::PrepareMarker,
            SwapStep::ExchangeLog,
            SwapStep::ConfirmImport,
            SwapStep::MoveDatabase,
            SwapStep::KeepOriginal,
            SwapStep::Mark,
        ]
    } else {
        vec![SwapStep::Mark]
    }
}
