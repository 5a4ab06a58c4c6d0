//! How `quorate restore` and `quorate rescue` talk to an operator or a script.
//!
//! Both run in two steps: one for the plan, and one that applies the options which the plan has
//! returned. So the second step has the plan's point in time, timelines and servers, whether a
//! question, `--yes` or the printed command leads to it.
//!
//! CONSENT-1: `--yes` confirms only the plan. It declares no member lost, and makes no choice that
//!     a flag must make.

use std::io::{IsTerminal as _, stderr, stdin, stdout};

use clap::{Args, ValueEnum};
use quorate_client::cli::prompt::{QUESTION, agrees};
use quorate_rescue::{Options, RescueReport, RescueStatus};
use serde_json::{Value, json};

use crate::output::{
    Done, MissingDataDir, NoPlan, Result, note, print, print_failure_line, print_lines,
};

#[derive(Args, Clone, Debug, Default, Eq, PartialEq)]
#[group(skip)]
pub(crate) struct Interaction {
    /// Carry out the plan without asking.
    ///
    /// Missing members still need --lost, and every other choice needs its own flag.
    #[arg(long)]
    yes: bool,
    /// The output format. JSON never asks.
    ///
    /// A restore into a new directory has no plan, so it acts at once in either format.
    #[arg(short, long, value_enum, default_value_t, ignore_case = true, hide_short_help = true)]
    write_out: Format,
    /// List every change in the plan, and the last log entry and Raft term of each source.
    #[arg(long, hide_short_help = true)]
    pub(crate) verbose: bool,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, ValueEnum)]
enum Format {
    /// Text.
    #[default]
    Simple,
    /// One JSON document.
    Json,
}

/// The field `status` of the JSON output.
#[derive(Clone, Copy)]
pub(crate) enum JsonStatus {
    Planned,
    Refused,
    Done,
    NotServing,
    Failed,
}

impl JsonStatus {
    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::Planned => "planned",
            Self::Refused => "refused",
            Self::Done => "done",
            Self::NotServing => "not_serving",
            Self::Failed => "failed",
        }
    }
}

impl Interaction {
    pub(crate) fn is_json(&self) -> bool {
        self.write_out == Format::Json
    }

    /// Prints the plan for `options`, and applies it if the operator agrees. `run` performs one
    /// step.
    pub(crate) fn plan_and_apply(
        &self,
        options: &Options,
        mut run: impl FnMut(&Options) -> Result<RescueReport>,
    ) -> Done {
        let plan = run(options)?;
        let RescueStatus::Planned { confirmation, command } = &plan.status else {
            return self.print_report(&plan);
        };
        if !self.yes && !self.can_ask() {
            return self.print_report(&plan);
        }
        if !self.is_json() {
            print_plan(&plan)?;
        }
        if !self.yes && !agrees(question(confirmation))? {
            return print_lines(&plan.messages).map(|_| false);
        }
        let result = if self.yes && !options.names_as_lost(&confirmation.lost) {
            // Nobody has checked that these members are not merely cut off (CONSENT-1). The server
            // refuses this step, and says what to do.
            run(&Options { lost: options.lost.clone(), ..Options::clone(confirmation) })?
        } else {
            // The operator's own command may have a relative time.
            note(format!("if this is interrupted, continue with: {command}"));
            run(confirmation)?
        };
        if self.is_json() {
            return self.print_report(&result);
        }
        if result.status != RescueStatus::Refused && result.losses != plan.losses {
            let heading = ["The data has changed since the plan was printed.".to_owned()];
            print_lines(heading.iter().chain(&result.losses))?;
        }
        print_messages(&result)
    }

    /// Gives a refusal or an error the form that scripts expect on standard output.
    pub(crate) fn finish(&self, done: Done) -> Done {
        if matches!(done, Ok(false)) && !self.is_json() {
            print_failure_line();
        }
        let Err(error) = done else { return done };
        if self.is_json() {
            print(document(JsonStatus::Failed, &[error.to_string()], &Value::Null))?;
            return Err(error);
        }
        // As for any other missing argument, only standard error is used.
        if error.is::<MissingDataDir>() {
            return Err(error);
        }
        Err(NoPlan(error).into())
    }

    /// With `| tee plan`, the operator expects the printed command instead of a question.
    fn can_ask(&self) -> bool {
        !self.is_json() && stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal()
    }

    fn print_report(&self, report: &RescueReport) -> Done {
        if !self.is_json() {
            print_plan(report)?;
            return print_messages(report);
        }
        let status = match report.status {
            RescueStatus::Planned { .. } => JsonStatus::Planned,
            RescueStatus::Refused => JsonStatus::Refused,
            RescueStatus::Done => JsonStatus::Done,
            RescueStatus::NotServing => JsonStatus::NotServing,
        };
        print(document(status, &report.messages, &report.json.parse()?))?;
        Ok(report.is_ok())
    }
}

/// The JSON output of docs/rescue.md. Fields that `fields` lacks are null.
pub(crate) fn document(status: JsonStatus, messages: &[String], fields: &Value) -> Value {
    json!({
        "status": status.code(),
        "messages": messages,
        "reason": fields["reason"],
        "plan": fields["plan"],
        "apply_flags": fields["apply_flags"],
        "cluster": fields["cluster"],
    })
}

fn question(confirmation: &Options) -> &'static str {
    if confirmation.lost.is_empty() {
        return QUESTION;
    }
    "Count the missing members as lost, and apply these changes? [y/N]"
}

fn print_plan(report: &RescueReport) -> Done {
    print_lines(report.losses.iter().chain(&report.details).chain(&[String::new()]))
}

fn print_messages(report: &RescueReport) -> Done {
    print_lines(&report.messages)?;
    Ok(report.is_ok())
}
