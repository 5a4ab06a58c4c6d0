//! The log of a run. The same seed always gives the same trace.

use std::fmt::Arguments;

/// Destination of the trace.
#[derive(Clone, Debug, Default)]
pub enum Trace {
    /// Discard it.
    #[default]
    Silent,
    /// Keep it in memory.
    Recorded(Vec<String>),
    /// Print it to standard output.
    Printed,
}

impl Trace {
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, Self::Silent)
    }

    pub(crate) fn note(&mut self, line: Arguments<'_>) {
        match self {
            Self::Silent => {}
            Self::Recorded(lines) => lines.push(line.to_string()),
            Self::Printed => println!("{line}"),
        }
    }
}
