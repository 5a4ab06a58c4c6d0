//! Copies the data of a tenant that moves, with the steps of a migration.

use std::cell::Cell;
use std::time::Duration;

use quorate_proto::etcdserverpb::AuthStatusRequest;
use quorate_proto::mirrorpb::StatusRequest;

use crate::pair::Pair;
use crate::stop::Stop;
use crate::{compare, copy, follow, users};

/// Time for the last events. A revision that only changes v2 directories has none.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const DISCARD: &str = "If the old cluster has since been restored, discard the copy with --abort";

pub(super) struct Transfer<'a> {
    pair: Pair<'a>,
    /// Whether the watch has missed changes, so that the next try needs a snapshot.
    needs_snapshot: Cell<bool>,
    /// Whether authentication was enabled, and its revision, before the users were last copied.
    copied_users: Cell<Option<(bool, u64)>>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(pair: Pair<'a>) -> Self {
        Self { pair, needs_snapshot: Cell::new(false), copied_users: Cell::new(None) }
    }

    /// Copies what is missing. Then follows the tenant for ever or, for a cut-over, until little is
    /// left for the pause.
    pub(super) async fn copy(&self) -> Result<(), Stop> {
        let (source, target, command) = self.pair.parts();
        let status = target.status().await?;
        if status.is_v2 {
            return Ok(());
        } else if command.cut_over {
            self.check_switch_is_confirmed().await?;
        }
        let latest = source.latest().await?;
        if target.revision() > latest.revision {
            return Err(Stop::fail("the copy is ahead of the tenant").with_advice(DISCARD));
        }
        let compacted = source.compacted(latest.revision).await?;
        if !copy::is_complete(&status, compacted) || self.needs_snapshot.get() {
            copy::run(self.pair, &latest, status.is_mirror).await?;
        }
        if command.cut_over {
            self.copy_users().await?;
            // Connects again, which must not prolong the pause.
            target.status().await?;
        }
        let result = match (command.cut_over, self.has_v2_nodes().await?) {
            (true, true) => Ok(()),
            (true, false) => follow::approach(source, target).await,
            (false, false) => follow::run(source, target, None).await,
            (false, true) => source.env.report(
                "the tenant has v2 directories or TTLs, which cannot be followed: --cut-over will \
                 copy the rest",
            ),
        };
        self.needs_snapshot.set(matches!(result, Err(Stop::CopyAgain)));
        result
    }

    /// Copies the rest of the held tenant, and compares. Returns the revisions of the tenant and of
    /// the copy, which is higher if it has v2 nodes.
    pub(super) async fn complete(&self) -> Result<(i64, i64), Stop> {
        let (source, target, _) = self.pair.parts();
        let compare = async || {
            // This job has compared the keys before it began with the v2 nodes.
            if target.status().await?.is_v2 {
                return Ok(source.latest().await?.revision);
            }
            let revision = self.catch_up().await?;
            self.copy_users().await?;
            source.env.set_progress("comparing", 0, 0);
            let compared = compare::run(source, target, revision).await;
            compared.map_err(|stop| stop.with_advice(DISCARD))?;
            Ok(revision)
        };
        let revision = source.env.retry_step(compare).await?;
        let copy_v2_nodes = async || {
            if self.has_v2_nodes().await? {
                target.copy_v2_nodes(&source.snapshot().await?).await?;
            }
            Ok(())
        };
        target.retry_step(copy_v2_nodes).await?;
        Ok((revision, target.revision()))
    }

    /// Compares the leases and users of the frozen copy: a late request may have set earlier ones
    /// (MOVE-2).
    pub(super) async fn verify(&self) -> Result<(), Stop> {
        let (source, target, _) = self.pair.parts();
        let mut leases =
            [source.leases(true, None).await?, target.status_with_leases().await?.leases];
        for leases in &mut leases {
            leases.sort_by_key(|lease| lease.id);
        }
        if leases[0] != leases[1] {
            return Err(Stop::fail("the copy's leases differ from the tenant's"));
        }
        // Only a snapshot has the passwords, and it prolongs the pause.
        if target.have_users_changed.get() {
            let copy = target.client.snapshot(&|| source.env.watchdog.step()).await;
            if Some(users::request(&copy?.auth)) != *target.last_users.borrow() {
                return Err(Stop::fail("the copy's users differ from the tenant's"));
            }
        }
        Ok(())
    }

    /// Copies the last changes of the tenant, and returns its revision.
    async fn catch_up(&self) -> Result<i64, Stop> {
        let (source, target, _) = self.pair.parts();
        let latest = source.latest().await?;
        let revision = latest.revision;
        if target.revision() < revision && !self.has_v2_nodes().await? {
            let events = follow::run(source, target, Some(revision));
            match source.env.timeout(CATCH_UP_TIMEOUT, events).await {
                Some(Err(Stop::CopyAgain)) | None => drop(target.status().await?),
                Some(result) => result?,
            }
        }
        if target.revision() < revision {
            copy::run(self.pair, &latest, true).await?;
        }
        follow::synchronize(source, target, revision, true).await?;
        Ok(revision)
    }

    /// Copies the users, unless they are unchanged since the last call.
    async fn copy_users(&self) -> Result<(), Stop> {
        let (source, target, _) = self.pair.parts();
        let status = source.client.request(AuthStatusRequest {}, true).await?;
        let version = Some((status.enabled, status.auth_revision));
        if self.copied_users.get() != version {
            // Also if there are none: the tenant may have had some.
            users::replace(&users::read(source).await?, target).await?;
            self.copied_users.set(version);
        }
        Ok(())
    }

    async fn has_v2_nodes(&self) -> Result<bool, Stop> {
        let request = StatusRequest::default();
        let status = self.pair.source.client.request(request, true).await?;
        Ok(status.has_v2_nodes)
    }

    /// A move lets all leases expire, also those that clients may still renew in etcd (MIRROR-3).
    async fn check_switch_is_confirmed(&self) -> Result<(), Stop> {
        let request = StatusRequest { with_leases: true };
        let status = self.pair.source.client.request(request, true).await?;
        match (status.paused_leases.len(), status.paused_ttls) {
            (0, 0) => Ok(()),
            (leases, ttls) => Err(Stop::Fail(format!(
                "the tenant has {leases} leases and {ttls} v2 TTLs that clients may still renew in \
                 etcd: finish that migration with --confirm-switch first"
            ))),
        }
    }
}
