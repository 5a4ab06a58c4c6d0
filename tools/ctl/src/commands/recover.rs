mod encryption;
mod kubectl;
mod search;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::prompt::{QUESTION, ask_for_consent};
use quorate_client::cli::time::{MOMENT, moment};
use quorate_history::{ObjectPattern, Query};
use quorate_kubernetes::{
    Blueprint, ClusterMatch, DEFAULT_ROOT, LabelSelector, ObjectKey, Plan, StoredSize,
    compare_cluster,
};
use quorate_proto::inspect::{self, RecoverRequest, RecoverResponse, Space};
use quorate_proto::size::size;

use self::encryption::Keyring;
use self::kubectl::Kubectl;
use self::search::{Findings, Search};
use super::listing::{check_complete, check_problems, note_gaps, note_untimed, refuse_stale};
use crate::arguments::bytes;
use crate::context::Context;
use crate::from_backup::{self, FromBackup, failed};
use crate::print::{Format, Printer, key, note};

const MANIFEST_WARNING: &str = "passing these manifests to `kubectl apply` records all their \
                                fields as last-applied and makes kubectl their field manager. The \
                                owner's next `kubectl apply` can then reset fields such as \
                                replicas, and `helm upgrade` can fail with a conflict. To avoid \
                                that, use --apply";
const REPEAT: &str = "run the same command again to continue";

/// Recover deleted Kubernetes objects.
///
/// Prints their manifests, or recreates them with --apply. Each object comes back as it was just
/// before it was deleted. Objects that a controller would recreate are skipped unless you list them
/// explicitly. If you are root, compacted history is read from the cluster's continuous backup.
/// Exits with 1 if nothing is found or an object cannot be recovered.
///
/// --at and --since take a duration (10m, 1d), a timestamp (2026-12-24T18:30:00Z) or a revision.
#[derive(clap::Args)]
pub(crate) struct Recover {
    /// Objects to recover, such as deployment/web or namespace/shop.
    ///
    /// Accepts kubectl names (cats.example.net/tom, configmaps) and storage keys. namespace/NAME
    /// and crd/NAME include the objects that were deleted with them.
    #[arg(value_name = "RESOURCE/NAME")]
    objects: Vec<OsString>,
    /// Treat the arguments as storage key prefixes.
    ///
    /// With --namespace, only objects in that namespace match.
    #[arg(long, requires = "objects")]
    prefix: bool,
    /// Namespace of the objects or release.
    ///
    /// On its own, same as namespace/NAME. If the namespace still exists, recovers the objects
    /// deleted from it.
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Label selector, such as app=web.
    #[arg(short = 'l', long)]
    selector: Option<LabelSelector>,
    /// Recover a Helm release.
    ///
    /// Includes the release history and any of the release's objects that are outside its
    /// namespace.
    #[arg(long, value_name = "NAME", conflicts_with = "objects", requires = "namespace")]
    release: Option<String>,
    /// Recover objects as of this time, even if not deleted.
    #[arg(long, value_name = MOMENT, value_parser = moment)]
    at: Option<inspect::Moment>,
    /// Only objects deleted since this point in time.
    ///
    /// Defaults to the cluster's entire history, and the last 24 hours of its backup.
    #[arg(long, value_name = MOMENT, value_parser = moment, conflicts_with = "at")]
    since: Option<inspect::Moment>,
    /// Recreate the objects with kubectl, after confirmation.
    ///
    /// Includes Secrets. Never overwrites an object, and is safe to rerun if interrupted.
    #[arg(long)]
    apply: bool,
    /// Only show the plan.
    #[arg(long, requires = "apply")]
    dry_run: bool,
    /// Skip the confirmation prompt.
    #[arg(long, requires = "apply")]
    yes: bool,
    /// Continue even if objects or volumes are missing.
    #[arg(long, requires = "apply")]
    allow_partial: bool,
    /// Allow a different or unverified Kubernetes cluster.
    #[arg(long, requires = "apply")]
    allow_other_cluster: bool,
    #[command(flatten)]
    kubectl: Kubectl,
    /// Decrypt objects with this EncryptionConfiguration.
    ///
    /// Same as kube-apiserver's --encryption-provider-config. The keys never leave this machine.
    #[arg(long, value_name = "FILE")]
    encryption_provider_config: Option<PathBuf>,
    /// Kubernetes key prefix.
    ///
    /// Same as kube-apiserver's --etcd-prefix.
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_ROOT)]
    etcd_prefix: String,
    #[command(flatten)]
    backup: FromBackup,
}

impl Recover {
    pub(super) async fn run(mut self, context: &Context) -> Result<(), Failure> {
        let print = context.print;
        if self.apply && print.format != Format::Simple {
            return Err(Failure::arguments("--apply requires `--write-out=simple`"));
        }
        // Mistakes are reported before a search that can take minutes.
        let search = self.search(print)?;
        search.begin()?;
        let cluster = self.apply.then(|| self.kubectl.connect()).transpose()?;
        let Findings { response, blueprints, origin, has_separate_deletions } =
            self.find(context, search).await?;
        if !self.apply {
            print.response(&response, |out| out.yaml(&response.manifests))?;
        }
        self.print_notes(&response);
        let completeness = self.check(&response);
        let Some(cluster) = cluster else {
            return completeness;
        };
        if blueprints.is_empty() {
            return completeness;
        }
        self.check_cluster(&cluster, &origin)?;
        // Without a prompt, nobody would notice that a revoked permission returns, too.
        if has_separate_deletions && self.yes && !self.dry_run && self.since.is_none() {
            return Err(failed(
                "the objects were deleted at different times, and some perhaps on purpose, so \
                 nothing was written: choose the deletions with --since, which `changes --deleted` \
                 prints for each",
            ));
        }
        // The space of the searched cluster says nothing about another one.
        let free_space = if self.allow_other_cluster { None } else { response.free_space };
        self.create(print, &cluster, blueprints, free_space, completeness)
    }

    fn search(&self, print: Printer) -> Result<Search, Failure> {
        let root = format!("{}/", self.etcd_prefix.trim_end_matches('/'));
        let (keys, words): (Vec<_>, Vec<_>) = self.objects.iter().map(bytes).partition(|word| {
            self.prefix || word.starts_with(b"/") || word.starts_with(root.as_bytes())
        });
        let words: Option<Vec<_>> = words.iter().map(|word| str::from_utf8(word).ok()).collect();
        let objects = words.and_then(|words| ObjectPattern::parse_all(&words));
        let usage =
            "specify objects as RESOURCE/NAME, such as `deployment/web service/web -n shop`";
        let keyring = self.encryption_provider_config.as_deref().map(Keyring::read);
        Ok(Search {
            request: RecoverRequest {
                keys,
                is_prefix: self.prefix,
                namespace: self.namespace.clone().unwrap_or_default(),
                at: self.at,
                since: self.since,
                with_secrets: print.view.secrets,
                root: self.etcd_prefix.clone(),
                with_backup: true,
                ..RecoverRequest::default()
            },
            query: Query {
                objects: objects.ok_or(Failure::arguments(usage))?,
                labels: self.selector.clone(),
                release: self.release.clone(),
                is_for_apply: self.apply,
            },
            keyring: keyring.transpose()?,
            origin: BTreeMap::new(),
        })
    }

    async fn find(&self, context: &Context, search: Search) -> Result<Findings, Failure> {
        if let Some(location) = self.backup.location() {
            let period = [self.since, self.at];
            return from_backup::read(location, period, |backup| search.in_backup(backup)).await;
        }
        search.in_cluster(&context.for_backup_search().await?).await
    }

    fn print_notes(&self, response: &RecoverResponse) {
        note_untimed(response.untimed_revision);
        note_gaps(&response.gaps, backup_problems(response));
        for remark in &response.notes {
            match ObjectKey::parse(&self.etcd_prefix, &remark.key) {
                Some(object) => note(format_args!("{object}: {}", remark.text)),
                None if remark.key.is_empty() => note(&remark.text),
                None => note(format_args!("{}: {}", key(&remark.key), remark.text)),
            }
        }
        let objects = response.objects;
        let generated = response.generated;
        if objects + generated > 0 {
            note(format_args!(
                "objects found: {objects}; skipped because Kubernetes recreates them: {generated}"
            ));
        }
        if !self.apply && objects > 0 {
            note(MANIFEST_WARNING);
            if self.at.is_some() {
                note("to roll back an object that still exists, use `kubectl replace`");
            }
        }
    }

    /// Fails unless the search has found objects, and all of them can be recovered.
    fn check(&self, response: &RecoverResponse) -> Result<(), Failure> {
        if response.is_stale {
            refuse_stale(response.header)?;
        }
        check_problems(backup_problems(response))?;
        let advice = match (self.at, &response.backup) {
            (Some(_), _) => "check --at and --etcd-prefix",
            (None, Some(_)) => "to search more of the backup, use --since",
            (None, None) => "if the deletion has been compacted, root can find it in a backup",
        };
        let errors = response.notes.iter().filter(|note| note.is_error).count();
        match (response.objects, errors) {
            (_, 1..) => Err(failed(format!("objects that cannot be recovered: {errors}"))),
            (0, _) if response.notes.is_empty() => {
                Err(failed(format!("no objects found: {advice}")))
            }
            (0, _) => Err(failed("all objects were skipped: see the notes above")),
            _ if self.since.is_some() && !response.gaps.is_empty() => Err(failed(
                "objects may be missing, because a part of the period in --since was not searched: \
                 see the notes above",
            )),
            _ => check_complete(&response.gaps),
        }
    }

    /// The endpoints and the kubeconfig are chosen separately, so they may not belong together.
    fn check_cluster(
        &mut self,
        cluster: &str,
        origin: &BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        if self.allow_other_cluster {
            return Ok(());
        }
        let problem = match compare_cluster(origin, &mut self.kubectl).map_err(failed)? {
            ClusterMatch::Same => return Ok(()),
            ClusterMatch::Other => {
                format!("the objects come from a different cluster than context {cluster}")
            }
            ClusterMatch::Unknown => format!(
                "context {cluster} may be a different cluster: namespace/kube-system cannot be \
                 compared, and no other namespace has the same UID in both"
            ),
        };
        Err(failed(format!(
            "{problem}, so nothing was written: choose the right --context, or use \
             --allow-other-cluster"
        )))
    }

    /// Shows the plan, and executes it. Blocking is harmless here: nothing else runs any more.
    fn create(
        mut self,
        print: Printer,
        cluster: &str,
        blueprints: Vec<Blueprint>,
        free_space: Option<Space>,
        completeness: Result<(), Failure>,
    ) -> Result<(), Failure> {
        let interrupted = |error| failed(error).with_details([REPEAT]);
        let mut plan = Plan::new(blueprints, &mut self.kubectl).map_err(interrupted)?;
        let pending = plan.pending();
        print.line(format_args!("Plan for context {cluster}:"))?;
        print.lines(plan.lines())?;
        print.line(format_args!("Objects to recover: {pending}"))?;
        let completeness = completeness.and(match plan.blocked() {
            0 => Ok(()),
            count => Err(failed(format!("blocked objects: {count}"))),
        });
        let completeness = completeness.and(match plan.sets_without_data() {
            0 => Ok(()),
            count => Err(failed(format!("StatefulSets that may start on empty volumes: {count}"))),
        });
        if let Some(free_space) = free_space {
            check_space(plan.size(), free_space)?;
        }
        if self.dry_run || pending == 0 {
            return completeness;
        }
        // An operator that starts without its Secret may create another, which would then stay.
        if let Err(failure) = &completeness
            && !self.allow_partial
        {
            return Err(failed(&failure.text).with_details([
                "nothing was written: to continue without what is missing, use --allow-partial",
            ]));
        }
        if !self.yes {
            ask_for_consent("recover", QUESTION)?;
        }
        // A closed pipe is no reason to stop halfway.
        let mut report = |line| drop(print.line(line));
        plan.execute(&mut self.kubectl, &mut report).map_err(interrupted)?;
        match plan.pending() + plan.blocked() {
            0 => completeness,
            count => {
                Err(failed(format!("objects not recovered: {count}. Fix the cause and {REPEAT}")))
            }
        }
    }
}

/// Refuses objects that do not fit: the recovery would end halfway, and stop other writes, too.
fn check_space(needed: StoredSize, free: Space) -> Result<(), Failure> {
    let limits = [
        ("the quota", needed.quota_bytes, free.quota_bytes, "--quota-backend-bytes"),
        ("each voter's memory", needed.memory_bytes, free.memory_bytes, "the memory limit"),
    ];
    for (resource, needed_bytes, free_bytes, setting) in limits {
        if needed_bytes > free_bytes {
            return Err(failed(format!(
                "the objects need {} of {resource}, but only {} is free, so nothing was written: \
                 raise {setting}, or select fewer objects",
                size(needed_bytes),
                size(free_bytes)
            )));
        }
    }
    Ok(())
}

/// `None` if no backup was searched.
fn backup_problems(response: &RecoverResponse) -> Option<&[String]> {
    response.backup.as_ref().map(|backup| &backup.problems[..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_must_fit_into_both_the_quota_and_the_memory() {
        let free = Space { quota_bytes: 1_000, memory_bytes: 100 };
        let problem = |quota_bytes, memory_bytes| {
            let result = check_space(StoredSize { quota_bytes, memory_bytes }, free);
            result.err().map(|failure| failure.text)
        };
        assert_eq!(problem(1_000, 100), None);
        assert!(problem(1_001, 100).unwrap().contains("raise --quota-backend-bytes"));
        assert!(problem(1_000, 101).unwrap().contains("raise the memory limit"));
    }
}
