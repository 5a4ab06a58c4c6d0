//! The commands and flags of the programs, and which of them a command line uses.

use std::collections::{BTreeMap, BTreeSet};

use clap::Command;
use quorate_daemon::config::flags;

use super::name::{Kind, Name};

const SERVER: &str = "quorate";
const CLIENT: &str = "quoratectl";
/// They pass their flags to a server.
const SERVER_WRAPPERS: [&str; 2] = ["quorate demo", "quorate test-server"];
/// After these words of a shell, a program follows.
const BEFORE_PROGRAM: [&str; 5] = ["--", "do", "sudo", "then", "until"];
/// What follows these words is a comment, or belongs to another program.
const END_OF_ARGUMENTS: [&str; 3] = ["#", "--", "sh"];

/// A command's own flags, with their dashes, and whether each takes the next word as its value.
type Flags = BTreeMap<String, bool>;

/// Each command, with its program in front: `quoratectl member list`.
pub(super) struct Commands(BTreeMap<String, Flags>);

impl Commands {
    pub(super) fn new() -> Self {
        let mut commands = Self(BTreeMap::new());
        commands.add(SERVER, &quorate::command_line());
        commands.add(CLIENT, &quorate_ctl::command_line());
        commands.add("etcdutl", &quorate_util::etcdutl::command_line());
        // The definitions lack what the parsers add themselves.
        commands.0.insert("quorate help".to_owned(), Flags::new());
        let client = commands.0.get_mut(CLIENT).expect("it was added");
        client.extend(["--help", "-h", "--version"].map(|flag| (flag.to_owned(), false)));
        let server = commands.0.get_mut(SERVER).expect("it was added");
        for flag in flags() {
            for name in [flag.name].into_iter().chain(flag.older_name) {
                server.insert(format!("--{name}"), !flag.is_boolean());
            }
        }
        commands
    }

    fn add(&mut self, path: &str, command: &Command) {
        let mut flags = Flags::new();
        for arg in command.get_arguments() {
            let takes_word = arg.get_action().takes_values() && !arg.is_require_equals_set();
            flags.extend(arg.get_long().map(|long| (format!("--{long}"), takes_word)));
            flags.extend(arg.get_short().map(|short| (format!("-{short}"), takes_word)));
        }
        self.0.insert(path.to_owned(), flags);
        for subcommand in command.get_subcommands() {
            self.add(&format!("{path} {}", subcommand.get_name()), subcommand);
        }
    }

    pub(super) fn has(&self, command: &str) -> bool {
        self.0.contains_key(command)
    }

    pub(super) fn has_flag(&self, command: &str, flag: &str) -> bool {
        self.0.get(command).is_some_and(|flags| flags.contains_key(flag))
    }

    pub(super) fn any_has_flag(&self, flag: &str) -> bool {
        self.0.values().any(|flags| flags.contains_key(flag))
    }

    fn has_subcommands(&self, command: &str) -> bool {
        let prefix = format!("{command} ");
        let next = self.0.range(prefix.clone()..).next();
        next.is_some_and(|(path, _)| path.starts_with(&prefix))
    }

    /// Returns the command that defines a flag of `command`: itself, or one of its parents.
    pub(super) fn owner<'a>(&self, command: &'a str, flag: &str) -> Option<&'a str> {
        if self.has_flag(command, flag) {
            return Some(command);
        }
        let (parent, _) = command.rsplit_once(' ')?;
        let inherits = parent != SERVER
            || SERVER_WRAPPERS.contains(&command)
            || ["--help", "-h"].contains(&flag);
        if inherits { self.owner(parent, flag) } else { None }
    }

    /// Adds the commands and flags of our programs in a line of a shell. Returns whether it has
    /// any of the programs.
    pub(super) fn read_shell_line(&self, line: &str, names: &mut BTreeSet<Name>) -> bool {
        let mut has_program = false;
        for command in line.split(['|', ';', '&', '(', '`']) {
            let words = command.split_whitespace();
            let words: Vec<_> = words.map(|word| word.trim_matches(['\'', '"', ')'])).collect();
            for position in 0..words.len() {
                if let Some(program) = self.program_at(&words, position) {
                    self.read_arguments(program, &words[position + 1..], names);
                    has_program = true;
                    break;
                }
            }
        }
        has_program
    }

    /// Like [`Self::read_shell_line`], for a command without its program: `undo --revision 4`.
    pub(super) fn read_short_form(&self, text: &str, names: &mut BTreeSet<Name>) -> bool {
        let words: Vec<_> = text.split_whitespace().collect();
        let Some(first) = words.first() else {
            return false;
        };
        for program in [CLIENT, SERVER, "quorate util"] {
            if self.has(&format!("{program} {first}")) {
                self.read_arguments(program, &words, names);
                return true;
            }
        }
        false
    }

    fn program_at(&self, words: &[&str], position: usize) -> Option<&'static str> {
        match words[position].rsplit('/').next()? {
            "quoratectl" | "etcdctl" => return Some(CLIENT),
            "etcdutl" => return Some("etcdutl"),
            "quorate" => {}
            _ => return None,
        }
        // This is also the name of a package, a service, a user and a Helm release.
        let next = words.get(position + 1)?;
        let is_first = words[..position].last().is_none_or(|previous| {
            let is_assignment = previous.starts_with(char::is_uppercase) && previous.contains('=');
            previous.ends_with('$') || is_assignment || BEFORE_PROGRAM.contains(previous)
        });
        let is_path = words[position].contains('/') && !words[position].contains("bin/");
        let is_program = is_first && !is_path || self.has(&format!("{SERVER} {next}"));
        is_program.then_some(SERVER)
    }

    fn read_arguments(&self, program: &str, words: &[&str], names: &mut BTreeSet<Name>) {
        let mut command = program.to_owned();
        let mut flags = Vec::new();
        let mut words = words.iter().take_while(|word| !END_OF_ARGUMENTS.contains(word));
        while let Some(word) = words.next() {
            if let Some(flag) = flag_in(word) {
                flags.push(flag);
                let owner = self.owner(&command, flag);
                if !word.contains('=') && owner.is_some_and(|owner| self.0[owner][flag]) {
                    words.next();
                }
            } else if self.has_subcommands(&command) && is_identifier(word) {
                command = format!("{command} {word}");
                names.insert(Name::new(Kind::Command, &command));
            }
        }
        for flag in flags {
            let owner = self.owner(&command, flag).unwrap_or(&command);
            names.insert(Name::new(Kind::Flag, format!("{owner} {flag}")));
        }
    }
}

/// Returns the flag of a word such as `--rev=3` or `-w`.
pub(super) fn flag_in(word: &str) -> Option<&str> {
    let flag = word.split('=').next()?;
    let is_flag = match flag.strip_prefix("--") {
        Some(name) => is_identifier(name),
        None => flag.strip_prefix('-').is_some_and(|name| name.len() == 1 && is_identifier(name)),
    };
    is_flag.then_some(flag)
}

/// Whether a word has the form of our commands, flags and settings.
pub(super) fn is_identifier(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_lowercase())
        && word.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
}

#[test]
fn a_shell_line_yields_only_the_commands_and_flags_of_our_programs() {
    let mut names = BTreeSet::new();
    for line in [
        "m1$ helm test quorate --logs | quoratectl --user ann lock name sh -c true",
        "$ kubectl exec quorate-0 -- quorate restore --at=$(cat before) | tail -n 1",
        "$ quoratectl member vanish --gone",
    ] {
        super::PRODUCT.commands.read_shell_line(line, &mut names);
    }
    let expected = [
        "command quorate restore",
        "command quoratectl lock",
        "command quoratectl member",
        "command quoratectl member vanish",
        "flag quorate restore --at",
        "flag quoratectl --user",
        "flag quoratectl member vanish --gone",
    ];
    assert_eq!(names.iter().map(Name::to_string).collect::<Vec<_>>(), expected);
}
