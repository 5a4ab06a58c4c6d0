//! What every step of a migration works with.

use crate::target::Target;

/// The two clusters, and the command that says what to do with them.
#[derive(Clone, Copy)]
pub(crate) struct Pair<'a> {
    pub(crate) source: &'a Source,
    pub(crate) target: &'a Target,
    pub(crate) command: &'a Migrate,
}

impl<'a> Pair<'a> {
    pub(crate) fn parts(self) -> (&'a Source, &'a Target, &'a Migrate) {
        (self.source, self.target, self.command)
    }
}
use crate::command::Migrate;
use crate::source::Source;
