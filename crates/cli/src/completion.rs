//! The command `completion`, generated from the definition of the command line.

use clap::Command;
use clap_complete::Shell;

/// Print the completion script of a shell, to be sourced or installed.
#[derive(clap::Args)]
pub struct Completion {
    /// The shell.
    shell: Shell,
}

impl Completion {
    /// Returns the script for a program with this command line.
    pub fn script(&self, mut command: Command) -> Vec<u8> {
        let (name, mut script) = (command.get_name().to_owned(), Vec::new());
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        script
    }
}
