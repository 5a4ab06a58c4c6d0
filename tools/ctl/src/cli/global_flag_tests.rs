//! Tries every global flag with every command: in each position, and as a variable.

use clap::parser::ValueSource;

use super::*;

/// A command with its arguments.
#[derive(Clone, Default)]
struct Sample {
    words: Vec<String>,
    /// Whether the last word is a program to run, which gets all later words.
    ends_with_program: bool,
}

/// Adds a sample for each command below `parent`.
fn collect_samples(parent: &Command, prefix: &Sample, samples: &mut Vec<Sample>) {
    for command in parent.get_subcommands() {
        let mut sample = prefix.clone();
        sample.words.push(command.get_name().to_owned());
        collect_samples(command, &sample, samples);
        if command.is_subcommand_required_set() {
            continue;
        }
        for arg in command.get_arguments() {
            if arg.is_positional() && !arg.is_last_set() {
                sample.words.push(positional_value(arg));
                sample.ends_with_program = arg.is_trailing_var_arg_set();
            } else if arg.is_required_set() {
                sample.words.push(format!("--{}={}", arg.get_long().unwrap(), value(arg)));
            }
        }
        samples.push(sample);
    }
}

fn positional_value(arg: &Arg) -> String {
    if arg.get_value_names().is_some_and(|names| names[0] == "VERSION") {
        return env!("CARGO_PKG_VERSION").to_owned();
    }
    arg.get_possible_values().first().map_or("1", |value| value.get_name()).to_owned()
}

/// A valid value that is not the default.
fn value(flag: &Arg) -> &'static str {
    let is_on = flag.get_default_values().iter().any(|value| value == "true");
    if flag.is_require_equals_set() {
        return if is_on { "false" } else { "true" };
    }
    if flag.get_id().as_str().contains("time") { "77s" } else { "77" }
}

/// All flags as `--flag=value`, and again as `--flag value` or `-f value`.
fn spellings(flags: &[Arg]) -> [Vec<String>; 2] {
    let mut joined = Vec::new();
    let mut separate = Vec::new();
    for flag in flags {
        let long = format!("--{}", flag.get_long().unwrap());
        joined.push(format!("{long}={}", value(flag)));
        if !flag.is_require_equals_set() {
            separate.push(flag.get_short().map_or(long, |letter| format!("-{letter}")));
            separate.push(value(flag).to_owned());
        } else if value(flag) == "true" {
            separate.push(long);
        } else {
            separate.push(format!("{long}=false"));
        }
    }
    [joined, separate]
}

/// The parser of the program, and its global flags.
struct Grammar {
    root: Command,
    parser: Command,
    flags: Vec<Arg>,
    samples: Vec<Sample>,
}

impl Grammar {
    fn new() -> Self {
        let root = command();
        let mut samples = Vec::new();
        collect_samples(&root, &Sample::default(), &mut samples);
        let flags: Vec<_> = root.get_arguments().cloned().collect();
        assert!(samples.len() > 70 && flags.len() > 20);
        Self { parser: extra_arguments::accept(root.clone(), ""), root, flags, samples }
    }

    fn parse(&mut self, words: &[String], variables: &[(OsString, OsString)]) -> ArgMatches {
        let program = OsString::from("quoratectl");
        let line = [program].into_iter().chain(words.iter().map(OsString::from)).collect();
        let line = flags_after_command(&self.root, line);
        let matches = match_line(&mut self.parser, &line, variables.to_vec());
        let matches = matches.unwrap_or_else(|error| panic!("{words:?}: {error}"));
        assert!(extra_arguments::check(&matches, &line).is_ok(), "{words:?}");
        assert!(Cli::from_arg_matches(&matches).is_ok(), "{words:?}");
        matches
    }

    fn assert_all_set(&mut self, words: &[String], variables: &[(OsString, OsString)]) {
        let matches = self.parse(words, variables);
        for flag in &self.flags {
            let values: Vec<_> = matches.get_raw(flag.get_id().as_str()).unwrap().collect();
            assert_eq!(values, [value(flag)], "{}: {words:?}", flag.get_id());
        }
    }

    fn variables(&self, value: fn(&Arg) -> &'static str) -> Vec<(OsString, OsString)> {
        let mut variables = Vec::new();
        for flag in &self.flags {
            let name = flag.get_long().unwrap().to_uppercase().replace('-', "_");
            variables.push((format!("ETCDCTL_{name}").into(), value(flag).into()));
        }
        variables
    }
}

#[test]
fn every_global_flag_works_in_every_position_and_overrides_its_variable() {
    let mut grammar = Grammar::new();
    let variables = grammar.variables(|_| "overridden");
    for Sample { words, ends_with_program } in grammar.samples.clone() {
        for position in 0..=words.len() - usize::from(ends_with_program) {
            for flags in spellings(&grammar.flags) {
                let line = [&words[..position], &flags, &words[position..]].concat();
                grammar.assert_all_set(&line, &variables);
            }
        }
    }
}

#[test]
fn every_global_flag_works_as_a_variable() {
    let mut grammar = Grammar::new();
    let variables = grammar.variables(value);
    for sample in grammar.samples.clone() {
        grammar.assert_all_set(&sample.words, &variables);
    }
}

#[test]
fn the_flags_of_a_program_neither_set_ours_nor_hide_their_variables() {
    let mut grammar = Grammar::new();
    let variables = grammar.variables(value);
    let [flags, _] = spellings(&grammar.flags);
    let mut commands = Vec::new();
    for sample in grammar.samples.clone().into_iter().filter(|sample| sample.ends_with_program) {
        let line = [&sample.words[..], &flags].concat();
        let matches = grammar.parse(&line, &[]);
        for flag in &grammar.flags {
            let source = matches.value_source(flag.get_id().as_str());
            assert_ne!(source, Some(ValueSource::CommandLine), "{line:?}");
        }
        grammar.assert_all_set(&line, &variables);
        commands.push(sample.words[0].clone());
    }
    assert_eq!(commands, ["lock", "elect", "reboot-lock"]);
}

#[test]
fn endpoints_in_different_positions_add_up() {
    let mut grammar = Grammar::new();
    for line in [
        "--endpoints a endpoint --endpoints=b status --endpoints c",
        "--endpoints a get help --endpoints=b --endpoints c",
    ] {
        let line: Vec<_> = line.split(' ').map(str::to_owned).collect();
        let matches = grammar.parse(&line, &[]);
        assert_eq!(matches.get_raw("endpoints").unwrap().collect::<Vec<_>>(), ["a", "b", "c"]);
    }
}
