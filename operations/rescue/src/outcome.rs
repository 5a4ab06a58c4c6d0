//! The result of a rescue, and what its command prints: the text, the JSON and the confirmation.

use quorate_backup::RecoveryTarget;
use quorate_proto::shell;
use quorate_proto::text::escape_lines;
use quorate_store::wire;
use serde_json::json;

use crate::directory::NewCluster;
use crate::plan::Plan;
use crate::refusal::Refusal;
use crate::survey::{AuthChoice, Options, Settings};

/// The value of `--apply` for a plan that replaces no timeline.
const NO_TIMELINES: &str = "none";

/// What a rescue has found and done.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Its last plan.
    pub plan: Plan,
    /// The new cluster, if it was written.
    pub cluster: Option<NewCluster>,
    /// The names of the servers that it has fenced.
    pub fenced: Vec<String>,
    /// This server has the only member of its cluster, and that is intact.
    pub is_alone: bool,
}

/// An outcome as the server sends it to the command. Its lines are not escaped yet (PRINT-1).
#[derive(Clone, Debug)]
pub struct RescueReport {
    /// How far the rescue has come.
    pub status: RescueStatus,
    /// The first part of the plan: what is lost.
    pub losses: Vec<String>,
    /// The rest of the plan: what is kept, the result, the servers and the sources.
    pub details: Vec<String>,
    /// What has happened, and what the operator does next.
    pub messages: Vec<String>,
    /// An object with the fields `reason`, `plan`, `apply_flags` and `cluster` of docs/rescue.md.
    pub json: String,
}

/// How far a rescue has come.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RescueStatus {
    /// Nothing was changed.
    Planned {
        /// The options that carry out the plan.
        confirmation: Box<Options>,
        /// The same as a line for a shell.
        command: String,
    },
    /// No cluster was created.
    Refused,
    /// The new cluster was written.
    Done,
    /// The new cluster was written, but its running server has not begun to serve it.
    NotServing,
}

wire! { struct RescueReport { status, losses, details, messages, json } }
wire! {
    enum RescueStatus {
        1 => Planned { confirmation, command },
        2 => Refused,
        3 => Done,
        4 => NotServing,
    } else "status of a rescue"
}

/// A flag of a printed command.
struct Flag {
    name: &'static str,
    value: Option<String>,
}

impl Outcome {
    /// Whether the plan was carried out, or could be.
    pub fn is_ok(&self) -> bool {
        self.plan.refusal.is_none()
    }

    /// As [`RescueReport::text`].
    pub fn text(&self, settings: &Settings, options: &Options) -> String {
        self.report(settings, options).text()
    }

    /// Everything that the command may print.
    pub fn report(&self, settings: &Settings, options: &Options) -> RescueReport {
        let mut apply_flags = None;
        let status = match (&self.cluster, &self.plan.refusal) {
            (Some(_), _) => RescueStatus::Done,
            (None, Some(_)) => RescueStatus::Refused,
            (None, None) => {
                let state = self.plan.new_state.as_ref();
                let confirmed_revision = state.map_or(0, |state| state.source_revision);
                let next = Options { confirmed_revision, ..self.next_options(options) };
                apply_flags = Some(flags(&next).iter().map(Flag::argument).collect::<Vec<_>>());
                RescueStatus::Planned {
                    command: command(settings, &next),
                    confirmation: Box::new(next),
                }
            }
        };
        let json = json!({
            "reason": self.plan.refusal.as_ref().map(Refusal::code),
            "plan": self.plan.json(),
            "apply_flags": apply_flags,
            "cluster": self.cluster.as_ref().map(NewCluster::json),
        });
        RescueReport {
            status,
            losses: self.plan.describe_losses(),
            details: self.plan.describe_details(),
            messages: self.messages(settings, options),
            json: json.to_string(),
        }
    }

    /// The options that carry out the plan.
    pub fn next_options(&self, options: &Options) -> Options {
        let Plan { missing, working, ending_timelines, .. } = &self.plan;
        let mut confirmed_timelines: Vec<_> = ending_timelines.iter().cloned().collect();
        if confirmed_timelines.is_empty() {
            confirmed_timelines.push(NO_TIMELINES.to_owned());
        }
        Options {
            applies: true,
            confirmed_timelines,
            lost: missing.clone(),
            stop: working.clone(),
            timeline: self.plan.restored_timeline.clone().or(options.timeline.clone()),
            ..options.clone()
        }
    }

    fn messages(&self, settings: &Settings, options: &Options) -> Vec<String> {
        let changed = match &self.fenced[..] {
            [] => "Nothing was changed".to_owned(),
            names => format!("No cluster was created, but {} stay stopped", names.join(", ")),
        };
        match (&self.cluster, &self.plan.refusal) {
            (Some(cluster), _) => done(cluster, settings, options),
            (None, Some(refusal @ Refusal::Works { advice: Some(advice), .. })) => {
                let advice = advice.for_directory(&settings.data_dir);
                vec![
                    format!("{changed}: {refusal}."),
                    format!("This server is not one of them. {advice}."),
                ]
            }
            (None, Some(refusal)) => vec![format!("{changed}: {refusal}.")],
            (None, None) => {
                let command = command(settings, &self.next_options(options));
                vec![format!("{changed}. To carry out this plan, run:"), format!("  {command}")]
            }
        }
    }
}

impl RescueReport {
    /// The plan and the messages, with each line escaped.
    pub fn text(&self) -> String {
        let plan = escape_lines(self.losses.iter().chain(&self.details));
        format!("{plan}\n\n{}", escape_lines(&self.messages))
    }

    /// Whether the plan was carried out, or could be.
    pub fn is_ok(&self) -> bool {
        matches!(self.status, RescueStatus::Planned { .. } | RescueStatus::Done)
    }
}

impl Flag {
    /// The flag as one argument of a program.
    fn argument(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={value}", self.name),
            None => format!("--{}", self.name),
        }
    }

    /// The flag as one word for a shell.
    fn quoted(&self) -> String {
        match &self.value {
            Some(value) => format!("--{}={}", self.name, shell::quote(value)),
            None => self.argument(),
        }
    }
}

fn done(cluster: &NewCluster, settings: &Settings, options: &Options) -> Vec<String> {
    let others = match settings.cluster_size {
        Some(_) => "Empty servers and those that were stopped join it by themselves",
        None => "Without --join, add further members with `quoratectl member add`",
    };
    let mut lines: Vec<_> = cluster.notes.iter().map(|note| format!("Note: {note}.")).collect();
    let action = if options.restore.is_some() { "Restored" } else { "Rescued" };
    lines.push(format!(
        "{action}: this server is now the only member of a new cluster, at {}. Its old files were \
         moved aside.",
        cluster.summary()
    ));
    lines.push(format!(
        "{others}. If another server cannot join because of its old data, run `quorate rescue` \
         there: it shows what only that server has, and what to do."
    ));
    lines
}

fn command(settings: &Settings, options: &Options) -> String {
    let name = if options.restore.is_some() { "restore" } else { "rescue" };
    let flags: Vec<_> = flags(options).iter().map(Flag::quoted).collect();
    format!("quorate {name} --data-dir={} {}", settings.data_dir, flags.join(" "))
}

/// The flags that give these options, except `--data-dir`.
fn flags(options: &Options) -> Vec<Flag> {
    let at = match options.restore {
        None | Some(RecoveryTarget::Latest) => None,
        Some(RecoveryTarget::Revision(revision)) => Some(revision.to_string()),
        // Not as the operator has written it: "5m" would be later by the time of this command.
        Some(time @ RecoveryTarget::Time(_)) => Some(time.to_string()),
    };
    let mut values = vec![
        ("apply", join(&options.confirmed_timelines)),
        ("at", at),
        ("lost", join(&options.lost)),
        ("stop", join(&options.stop)),
        ("timeline", options.timeline.clone()),
        ("backup-key-file", options.key_file.clone()),
    ];
    values.extend(options.from.iter().map(|from| ("from", Some(from.clone()))));
    values.push(("bump-revision", options.bump_revision.map(|count| count.to_string())));
    values.retain(|(_, value)| value.is_some());
    let switches = [
        ("ignore-backup", options.ignores_backup),
        ("restore-auth", options.auth == AuthChoice::Restore),
        ("keep-auth", options.auth == AuthChoice::Keep),
        ("without-auth", options.auth == AuthChoice::Omit),
        ("with-leased-keys", options.keeps_leased_keys),
        ("without-leased-keys", options.omits_leased_keys),
        ("accept-split-brain", options.accepts_split_brain),
    ];
    values.extend(switches.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (name, None)));
    values.into_iter().map(|(name, value)| Flag { name, value }).collect()
}

fn join(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| names.join(","))
}
