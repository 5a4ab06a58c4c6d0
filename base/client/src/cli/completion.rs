//! The command `completion`, generated from the definition of the command line.

use clap::Command;
use clap_complete::Shell;

/// Print a shell completion script.
#[derive(clap::Args)]
pub struct Completion {
    /// Shell to generate the script for.
    #[arg(ignore_case = true)]
    shell: Shell,
}

impl Completion {
    /// Returns the script for a program with this command line.
    pub fn script(&self, mut command: Command) -> Vec<u8> {
        let name = command.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut command, name, &mut script);
        script
    }
}
