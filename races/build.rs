//! Turns source files of the product into modules of this crate.
//!
//! Each file is read anew for every build, and keeps its line numbers. It gets an import that
//! redirects `std` and `tokio` to src/model.rs, and our larger crates to src/stubs.rs. It also gets
//! the races of src/planted.rs, each behind an `if`.

#[path = "src/planted.rs"]
mod planted;

use std::fs;
use std::path::{Path, PathBuf};

use planted::{RACES, Race};

/// Each becomes a module at the root of this crate, with the name of its file.
const FILES: &[&str] = &[
    "base/metrics/src/counter.rs",
    "base/net/src/http2/wakers.rs",
    "base/net/src/pacer.rs",
    "base/net/src/pool.rs",
    "base/net/src/threads.rs",
    "core/stream/src/hub.rs",
    "core/stream/src/hubs.rs",
    "core/stream/src/limits.rs",
    "core/stream/src/messages.rs",
    "core/stream/src/progress.rs",
    "core/stream/src/ranges.rs",
    "core/stream/src/span.rs",
    "core/stream/src/tree_hub.rs",
    "core/stream/src/tree_watch.rs",
    "core/stream/src/user_index.rs",
    "core/stream/src/watch_stream.rs",
    "core/stream/src/watcher.rs",
    "server/audit/src/queue.rs",
    "server/node/src/disk/segments.rs",
    "server/node/src/driver/publish.rs",
    "server/node/src/inbox.rs",
    "server/node/src/mutex.rs",
    "server/node/src/proposer.rs",
    "server/node/src/published.rs",
    "server/node/src/quarantine.rs",
    "server/node/src/reader/access.rs",
    "server/node/src/reader/values.rs",
    "server/node/src/state.rs",
    "server/node/src/wait_queue.rs",
    "server/node/src/waiters.rs",
];

/// Some methods of a file whose other code needs the whole server.
struct Excerpt {
    module: &'static str,
    /// The type of the methods, in src/node.rs.
    owner: &'static str,
    methods: &'static [&'static str],
}

const EXCERPTS: &[Excerpt] = &[
    Excerpt {
        module: "access",
        owner: "Reader",
        methods: &["wait_for_read_index", "poll_read", "poll_machine"],
    },
    Excerpt { module: "proposer", owner: "Proposer", methods: &["queue", "proposal"] },
    Excerpt { module: "publish", owner: "EventLoop", methods: &["set_quarantine"] },
];

/// Private items that the checks use, by module.
const EXPOSED: &[(&str, &str)] = &[
    ("pacer", "const BATCH"),
    ("proposer", "fn queue("),
    ("threads", "struct WakeUps"),
    ("threads", "static HOME"),
    ("threads", "async fn pass_on("),
    ("threads", "async fn batch("),
];

const IMPORTS: &str = "use crate::model::{std, tokio}; use crate::stubs::crates::*; ";

fn main() {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets it"));
    for race in RACES {
        assert!(FILES.contains(&race.file), "{}: its file is not compiled", race.name);
    }
    let mut declarations = String::new();
    for file in FILES {
        println!("cargo::rerun-if-changed=../{file}");
        let module = Path::new(file).file_stem().and_then(|stem| stem.to_str());
        let module = module.expect("the file has a name");
        let path = out.join(file.replace('/', "-"));
        fs::write(&path, prepare(file, module)).expect("the directory is writable");
        declarations += &format!("#[allow(unused, clippy::all)] #[path = {path:?}] mod {module};");
    }
    fs::write(out.join("product.rs"), declarations).expect("the directory is writable");
}

fn prepare(file: &str, module: &str) -> String {
    let text = fs::read_to_string(Path::new("..").join(file));
    let mut text = without_comments(&text.unwrap_or_else(|error| panic!("{file}: {error}")));
    if let Some(excerpt) = EXCERPTS.iter().find(|excerpt| excerpt.module == module) {
        text = excerpt.cut(&text);
    }
    for (_, item) in EXPOSED.iter().filter(|(owner, _)| *owner == module) {
        text = text.replacen(item, &format!("pub(crate) {item}"), 1);
    }
    for race in RACES.iter().filter(|race| race.file == file) {
        plant(&mut text, race);
    }
    IMPORTS.to_owned() + &text
}

/// Empties the lines of comments, so that a changed comment does not hide the place of a race.
fn without_comments(text: &str) -> String {
    let lines = text.lines().map(|line| if line.trim().starts_with("//") { "" } else { line });
    lines.collect::<Vec<_>>().join("\n")
}

impl Excerpt {
    /// Empties the lines outside the methods. Relies on the indentation of rustfmt.
    fn cut(&self, text: &str) -> String {
        let mut result = format!("use crate::node::*; impl {} {{", self.owner);
        let mut has_impl = false;
        let mut is_in_method = false;
        for line in text.lines() {
            // An earlier type may have a method of the same name.
            has_impl |= line == format!("impl {} {{", self.owner);
            is_in_method |= has_impl && self.begins_method(line);
            if is_in_method {
                result += line;
            }
            result += "\n";
            is_in_method &= line != "    }";
        }
        result + "}"
    }

    fn begins_method(&self, line: &str) -> bool {
        let Some((_, rest)) = line.split_once("fn ") else {
            return false;
        };
        let name = rest.split(['(', '<']).next().unwrap_or_default();
        self.methods.contains(&name)
    }
}

/// Makes the race an alternative to the correct code, which is found regardless of white space.
fn plant(text: &mut String, race: &Race) {
    let Race { name, file, correct, wrong, .. } = race;
    let correct: String = correct.split_ascii_whitespace().collect();
    let code: String = text.split_ascii_whitespace().collect();
    let matches: Vec<_> = code.match_indices(&correct).collect();
    let [(start, _)] = matches[..] else {
        panic!("{name}: {file} has its code {} times; update src/planted.rs", matches.len());
    };
    // Where each byte of `code` is in `text`.
    let offsets: Vec<usize> =
        (0..text.len()).filter(|offset| !text.as_bytes()[*offset].is_ascii_whitespace()).collect();
    text.insert_str(offsets[start + correct.len() - 1] + 1, " }");
    let wrong = wrong.replace('\n', " ");
    let branch = format!("if crate::model::is_planted({name:?}) {{ {wrong} }} else {{ ");
    text.insert_str(offsets[start], &branch);
}
