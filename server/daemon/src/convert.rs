//! Converts a data directory of an earlier format when the server starts.
//!
//! [`quorate_convert::directory`] reads the old files, and `switch` replaces them. The conversion
//! is safe even if an old peer runs. But that peer cannot replicate with the converted member, so
//! converting the members one by one would silently cost the quorum.
//!
//! CONVERT-5: a directory is not changed while a peer of its member runs an incompatible build.
//!
//! Source: docs/decisions/034-conversion.md.

mod switch;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_convert::directory::{DirectoryError, OldMember};
use quorate_log::{DiskError, LogError, check_format};
use quorate_member::Advice;
use quorate_member::handshake::OtherProtocol;
use quorate_net::tls::Tls;
use quorate_node::data_dir::{self, NotDataDir, advise, aside};
use quorate_node::disk::{DirLock, FsDisk, LockError};
use quorate_node::journal_config;
use quorate_rescue::{ClusterId, NewMember, WriteError};

pub(crate) use self::switch::is_begun;
use crate::join::blocking;
use crate::{bootstrap, systemd};

/// Why a data directory was not converted.
#[derive(Debug, thiserror::Error)]
#[error("cannot convert the data directory {} from its earlier format: {cause}", path.display())]
pub struct ConvertError {
    path: PathBuf,
    cause: Box<Cause>,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{0}. Nothing was changed")]
    Peer(#[from] OtherProtocol),
    #[error(
        "{damage}. Nothing was changed. If the cluster has other members, start those first. \
         {advice}. If it has none, restore a backup after that `move-aside`"
    )]
    Damaged { damage: DirectoryError, advice: String },
    #[error("{0}. Nothing was changed")]
    Refused(DirectoryError),
    #[error(
        "{0}. The old files are unchanged. Check that the disk has space for a second copy of the \
         data, then start the server again"
    )]
    Write(WriteError),
    #[error("{0}. No data is lost. Fix that, then start the server again: it continues from here")]
    Switch(io::Error),
    #[error(transparent)]
    Unfinished(#[from] NotDataDir),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl ConvertError {
    /// Whether every further attempt fails, too.
    pub(crate) fn is_final(&self) -> bool {
        matches!(*self.cause, Cause::Damaged { .. } | Cause::Refused(_))
    }
}

/// Converts the member's files, or finishes an interrupted conversion.
pub(crate) async fn run(config: &quorate_node::Config, tls: &Arc<Tls>) -> Result<(), ConvertError> {
    let result = tokio::select! {
        result = convert(config.clone(), tls) => result,
        never = report_progress() => match never {},
    };
    result.map_err(|cause| ConvertError { path: config.data_dir.clone(), cause: cause.into() })
}

/// Extends systemd's timeout for the start.
async fn report_progress() -> ! {
    loop {
        tokio::time::sleep(systemd::WAIT_INTERVAL).await;
        systemd::notify_waiting("converting the data directory", false);
    }
}

async fn convert(config: quorate_node::Config, tls: &Arc<Tls>) -> Result<(), Cause> {
    let path = config.data_dir.clone();
    let lock = DirLock::take(&FsDisk::open(&path)?)?;
    if is_begun(&path).map_err(Cause::Switch)? {
        return finish(&path);
    }
    // An old build may have decided to replace or move its files. It would finish that first, too.
    aside::finish_interrupted(&path).map_err(Cause::Switch)?;
    data_dir::check_finished(&path)?;
    if !is_old(&FsDisk::open(&path)?) {
        return Ok(());
    }

    tracing::info!("reading a data directory of an earlier format");
    let member = blocking(move || read(&path)).await?;
    bootstrap::check_protocols(tls, member.identity.cluster, &member.peers()).await?;
    blocking(move || {
        // This thread may outlast a server that was asked to stop.
        let _lock = lock;
        replace(member, &config)
    })
    .await
}

fn is_old(disk: &FsDisk) -> bool {
    matches!(check_format(disk), Err(LogError::Older { .. }))
}

fn read(path: &Path) -> Result<OldMember<FsDisk>, Cause> {
    OldMember::read(FsDisk::open(path)?).map_err(|error| match error {
        DirectoryError::Damaged(_) => {
            Cause::Damaged { damage: error, advice: advise(Advice::Rejoin, path) }
        }
        DirectoryError::Refused(_) | DirectoryError::Version { .. } => Cause::Refused(error),
        DirectoryError::Disk(error) => Cause::Disk(error),
        DirectoryError::Write(error) => Cause::Write(error.into()),
    })
}

fn replace(member: OldMember<FsDisk>, config: &quorate_node::Config) -> Result<(), Cause> {
    let path = &config.data_dir;
    for corrupt in &member.rejected {
        tracing::warn!(%corrupt, "using an older checkpoint");
    }
    if let Some(torn) = &member.torn {
        tracing::warn!(%torn, "discarding an incomplete write");
    }
    tracing::info!(
        revision = member.revision(),
        commit_index = member.hard.commit,
        last_index = member.last_index(),
        "converting the data directory"
    );
    let result = write(member, config).and_then(|()| Ok(switch::begin(path)?));
    if let Err(error) = result {
        // This frees the space. If it fails, too, the next start does it.
        let _ = switch::cancel(path);
        return Err(Cause::Write(error));
    }
    finish(path)
}

/// Writes the new files beside the old ones, and opens them as the member will.
fn write(member: OldMember<FsDisk>, config: &quorate_node::Config) -> Result<(), WriteError> {
    let path = &config.data_dir;
    let new_member = NewMember {
        disk: FsDisk::open(&switch::prepare(path)?)?,
        journal: journal_config(&FsDisk::open(path)?, config)?,
        directory: member.identity.directory.0,
        cluster: ClusterId::Given(member.identity.cluster),
        id: member.identity.member,
    };
    new_member.write(|journal| {
        member.write(journal)?;
        Ok(Vec::new())
    })?;
    Ok(())
}

fn finish(path: &Path) -> Result<(), Cause> {
    let old_folder = switch::finish(path).map_err(Cause::Switch)?;
    tracing::warn!(
        old_files = %old_folder.display(),
        "converted the data directory; you can delete the old files once all members serve"
    );
    Ok(())
}

/// Renames the folders of earlier members that have an earlier format, and returns their new paths.
/// A rescue cannot read them, and would refuse to run without them.
pub(crate) fn rename_old_folders(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut renamed = Vec::new();
    for name in aside::moved(path) {
        let folder = path.join(name);
        if FsDisk::open(&folder).is_ok_and(|disk| is_old(&disk)) {
            let old_folder = switch::unused_folder(path)?;
            std::fs::rename(folder, &old_folder)?;
            renamed.push(old_folder);
        }
    }
    Ok(renamed)
}

/// Checks all that a conversion would read, and returns a text for the operator. `None` unless the
/// directory has only old files.
///
/// # Errors
/// If a start would refuse the directory, or a server uses it.
pub fn verify(disk: &FsDisk) -> Result<Option<String>, ConvertError> {
    let path = disk.path();
    let verify = || {
        if !is_old(disk) || is_begun(path).map_err(Cause::Switch)? {
            return Ok(None);
        }
        let _lock = DirLock::take_to_read(disk)?;
        let member = read(path)?;
        let mut lines = Vec::new();
        lines.extend(member.rejected.iter().map(|corrupt| format!("not needed: {corrupt}")));
        lines.extend(member.torn.iter().map(ToString::to_string));
        lines.push(format!(
            "The directory has an earlier format. Its data is intact, with revision {} and entries \
             up to {}. The next start of the server converts it.",
            member.revision(),
            member.last_index()
        ));
        Ok(Some(lines.join("\n")))
    };
    verify().map_err(|cause: Cause| ConvertError { path: path.to_owned(), cause: cause.into() })
}
