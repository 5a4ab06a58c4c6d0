use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::ControlFlow;

use quorate_backup::BackupError;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::{MOMENT, optional_moment};
use quorate_history::{Moment, Source, Versions};
use quorate_proto::inspect::{
    self, Gap, HistoryRequest, HistoryResponse, RevisionsRequest, Version,
};
use quorate_proto::time::rfc1123;
use quorate_store::{Key, Revision};

use super::changes::{Listing, NOT_IN_BACKUP, check_complete, note_gap, resolve};
use super::diff::{check_secrets, show_changes};
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::{self, Backup, FromBackup};
use crate::print::{Text, key};

/// With --prefix, the number of keys of each revision whose differences are printed.
const KEYS_PER_REVISION: u32 = 20;

/// Show a key's versions and what changed in each, newest first.
///
/// To include compacted versions, use --from-backup.
#[derive(clap::Args)]
pub(crate) struct History {
    // `key` is a global flag.
    #[arg(value_name = "KEY")]
    name: OsString,
    /// Show the changes of all keys that start with KEY, by revision.
    ///
    /// If you are root, the member also searches its continuous backup.
    #[arg(long)]
    prefix: bool,
    /// Maximum versions to show.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only versions before this point (0 = all).
    ///
    /// 5m means five minutes ago.
    #[arg(long, default_value = "0", value_name = MOMENT, value_parser = optional_moment)]
    before: inspect::Moment,
    #[command(flatten)]
    backup: FromBackup,
}

impl History {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        if self.prefix {
            return self.run_for_prefix(context).await;
        }
        let limit = self.limit as usize;
        // The last version is compared with the one before it.
        let (mut response, gaps) = match self.backup.location() {
            Some(location) => {
                let key = Key::from(&bytes(&self.name)[..]);
                let before = self.before;
                let read = move |backup: &Backup| read_backup(backup, &key, before, limit + 1);
                from_backup::read(location, read).await?
            }
            None => (self.read(context, limit + 1).await?, Vec::new()),
        };
        gaps.iter().for_each(|gap| note_gap(gap, NOT_IN_BACKUP));
        let all = response.versions.clone();
        response.more |= all.len() > limit;
        response.versions.truncate(limit);
        if all.is_empty() {
            check_complete(&gaps)?;
            return Err(Failure::error(format!(
                "no versions found: the key \"{}\" was never written, or its history was compacted. \
                 To include all keys that start with it and the cluster's backup, use --prefix",
                key(&bytes(&self.name))
            )));
        }
        check_secrets(context.print, &response.versions)?;
        context.print.response(&response, |out| {
            for (at, version) in response.versions.iter().enumerate() {
                show(out, version, all.get(at + 1));
            }
        })?;
        check_complete(&gaps)
    }

    async fn run_for_prefix(self, context: &Context) -> Result<(), Failure> {
        let until = match self.before.revision {
            0 => (self.before.time > 0).then_some(self.before),
            revision => Some(inspect::Moment { revision: (revision - 1).max(1), time: 0 }),
        };
        let request = RevisionsRequest {
            prefix: bytes(&self.name),
            until,
            limit: self.limit.into(),
            key_limit: KEYS_PER_REVISION,
            with_renewals: true,
            ..RevisionsRequest::default()
        };
        let listing = Listing::print(context, request, self.backup.location()).await?;
        listing.check()?;
        if listing.rows == 0 {
            return Err(Failure::error(listing.nothing_found()));
        }
        Ok(())
    }

    /// Reads up to `limit` versions. A response ends earlier if the values are long.
    async fn read(&self, context: &Context, limit: usize) -> Result<HistoryResponse, Failure> {
        let mut all = HistoryResponse::default();
        let revision = resolve(context, &bytes(&self.name), b"", self.before).await?;
        // The revision of a time was written before that time.
        let mut before_revision = revision + i64::from(self.before.time > 0);
        loop {
            let request = HistoryRequest {
                key: bytes(&self.name),
                limit: (limit - all.versions.len()) as i64,
                before_revision,
                ..HistoryRequest::default()
            };
            let response = context.inspect(request).await?;
            all.header = response.header;
            all.more = response.more;
            all.versions.extend(response.versions);
            match all.versions.last() {
                Some(last) if all.more && all.versions.len() < limit => {
                    before_revision = last.revision;
                }
                _ => return Ok(all),
            }
        }
    }
}

/// Reads the periods of the full copies, the newest first, until it has `limit` versions. Also
/// returns the gaps that may hide others.
fn read_backup(
    backup: &Backup,
    key: &Key,
    before: inspect::Moment,
    limit: usize,
) -> Result<(HistoryResponse, Vec<Gap>), Failure> {
    let before = match Moment::from_wire(Some(before)) {
        None => Revision::new(i64::MAX.unsigned_abs()),
        Some(Moment::Revision(revision)) => revision,
        time @ Some(Moment::Time(_)) => backup.restore(time)?.revision().next(),
    };
    let versions = Versions::new(key.clone(), before, limit, usize::MAX);
    let mut search = Search { key, before, versions, periods: BTreeMap::new() };
    let mut last = before.previous();
    let mut last_gap = None;
    loop {
        let end = backup.replay(Moment::Revision(last), &mut |source| {
            search.add(source)?;
            if source.store.revision() < last {
                return Ok(ControlFlow::Continue(()));
            }
            Ok(ControlFlow::Break(()))
        })?;
        last_gap = last_gap.or(end.gap);
        let Some(start) = backup.replay_start(Moment::Revision(last)) else {
            break;
        };
        if search.versions.is_full() {
            break;
        }
        // The key was not written between its oldest known version and this period.
        last = search.versions.oldest().map_or(start, |oldest| start.min(oldest));
    }
    // Damage before the first period may hide older versions.
    let oldest = if search.versions.is_full() { None } else { search.periods.keys().next() };
    let first_gap = backup.first_damaged().zip(oldest);
    let first_gap = first_gap.filter(|(first, oldest)| first < oldest).map(|(first, oldest)| Gap {
        first_revision: first.to_wire(),
        last_revision: oldest.previous().to_wire(),
    });
    let gaps = first_gap.into_iter().chain(search.gaps()).chain(last_gap).collect();
    Ok((HistoryResponse { versions: search.versions.finish(), ..HistoryResponse::default() }, gaps))
}

/// Collects the newest versions of a key from the states of a backup.
struct Search<'a> {
    key: &'a Key,
    before: Revision,
    versions: Versions,
    /// The first and last revision of the periods for which a state had each write of the key.
    periods: BTreeMap<Revision, Revision>,
}

impl Search<'_> {
    fn add(&mut self, source: Source<'_>) -> Result<(), BackupError> {
        self.versions.add(source).map_err(BackupError::member)?;
        let Source { store, oldest, .. } = source;
        let compacted = store.version_at(self.key, oldest);
        let first = compacted.map_or(oldest.next(), |version| version.revision());
        let last = self.periods.entry(first).or_insert(store.revision());
        *last = store.revision().max(*last);
        Ok(())
    }

    /// The revisions between the periods, unless they are older than all requested versions.
    fn gaps(&self) -> Vec<Gap> {
        let oldest = if self.versions.is_full() { self.versions.oldest() } else { None };
        let mut gaps = Vec::new();
        let mut end = None::<Revision>;
        for (&first, &last) in &self.periods {
            let missing = end.map(Revision::next).filter(|next| *next < first.min(self.before));
            if let Some(missing) = missing
                && oldest.is_none_or(|oldest| oldest < first)
            {
                gaps.push(Gap {
                    first_revision: missing.to_wire(),
                    last_revision: first.previous().to_wire(),
                });
            }
            end = end.max(Some(last));
        }
        gaps
    }
}

fn show(out: &mut Text, version: &Version, previous: Option<&Version>) {
    let mut line = format!("revision {}", version.revision);
    if version.written_at > 0 {
        line += &format!(", {}", rfc1123(version.written_at));
    }
    if version.is_deletion {
        return out.line(line + ", deleted");
    }
    line += &format!(", version {}", version.version);
    if version.lease != 0 {
        line += &format!(", lease {:x}", version.lease);
    }
    out.line(line);
    show_changes(out, previous, Some(version));
}
