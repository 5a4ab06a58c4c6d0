//! Keeps hidden commands and aliases out of the suggestions for a mistyped command.

use clap::Command;
use clap::error::{ContextKind, ContextValue};

/// Removes the suggestions that the help does not list. `root` is the command that was parsed.
pub fn without_hidden(mut error: clap::Error, root: &Command) -> clap::Error {
    let Some(ContextValue::Strings(names)) = error.get(ContextKind::SuggestedSubcommand) else {
        return error;
    };
    // A name can be listed under one command and hidden under another. The usage line has the path
    // to the command that failed, with abbreviations expanded.
    let usage = error.get(ContextKind::Usage).map(ToString::to_string);
    let mut parent = root;
    for word in usage.unwrap_or_default().split_whitespace() {
        parent = parent.find_subcommand(word).unwrap_or(parent);
    }
    let mut names = names.clone();
    names.retain(|name| {
        // `help` may be missing, because clap adds it while parsing.
        let command = parent.find_subcommand(name);
        command.is_none_or(|command| !command.is_hide_set() && command.get_name() == name.as_str())
    });
    if names.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
    } else {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
    }
    error
}

/// Replaces the suggestions for an unknown `restore` command: similar names do unrelated things.
pub fn with_restore_tip(mut error: clap::Error) -> clap::Error {
    let name = error.get(ContextKind::InvalidSubcommand);
    if matches!(name, Some(ContextValue::String(name)) if name == "restore") {
        let tip = "to restore a snapshot or continuous backup, run `quorate restore`";
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
