//! A schedule as text, and its replay.
//!
//! The text lists the deviations, each after the number of its step: `3: lose m3->m1, 9: crash m3`.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::action::Action;
use super::cluster::{Cluster, Context};
use super::scenario::Scenario;
use crate::trace::Trace;

/// The deviations of a schedule, with the numbers of their steps. All other steps are fair.
#[derive(Clone, Debug, Default)]
pub(super) struct Schedule(Vec<(usize, Action)>);

impl Schedule {
    /// This schedule with one more deviation, which follows all others.
    pub(super) fn with(&self, step: usize, action: Action) -> Self {
        Self([&self.0[..], &[(step, action)]].concat())
    }

    pub(super) fn deviation_at(&self, step: usize) -> Option<Action> {
        self.0.iter().find(|(other, _)| *other == step).map(|(_, action)| *action)
    }

    /// The number of the step after the last deviation.
    pub(super) fn end(&self) -> usize {
        self.0.last().map_or(0, |(step, _)| step + 1)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(step, action)| format!("{step}: {action}"));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// Runs one schedule on new processes, and notes its steps in `trace`. The empty text is the fair
/// schedule.
///
/// # Errors
/// The message of the check that has failed, or that a deviation is not possible at its step.
pub fn replay(
    scenario: &'static Scenario,
    schedule: &str,
    trace: &mut Trace,
) -> Result<(), String> {
    let mut context = catch_failure(|| Context::new(scenario, false))?;
    let mut cluster = catch_failure(|| Cluster::prepare(&mut context))?;
    context.trace = std::mem::take(trace);
    let result = catch_failure(|| run(&mut cluster, schedule, &mut context));
    *trace = context.trace;
    result
}

fn run(cluster: &mut Cluster, schedule: &str, context: &mut Context) {
    let parts = schedule.split(',').map(str::trim);
    let mut parts = parts.filter(|part| !part.is_empty()).peekable();
    for step in 0.. {
        if let Some(part) = parts.next_if(|part| part.starts_with(&format!("{step}:"))) {
            let mut actions = cluster.deviations(context).into_iter();
            let action = actions.find(|action| part == format!("{step}: {action}"));
            let action = action.unwrap_or_else(|| panic!("the deviation `{part}` is not possible"));
            context.trace.note(format_args!("deviation at step {step}:"));
            cluster.perform(action, context);
        } else if let Some(action) = cluster.fair_action(context) {
            cluster.perform(action, context);
        } else {
            break;
        }
    }
    assert!(parts.peek().is_none(), "the schedule ends before its last deviation");
    context.trace.note(format_args!("final state; no more faults:"));
    cluster.check_progress(context);
}

/// Runs `work`. The checks and the assertions of the members panic: this returns their message.
pub(super) fn catch_failure<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        text.or(payload.downcast_ref::<&str>().copied()).unwrap_or("a panic").to_owned()
    })
}
