//! `docs/configuration.md`: all flags, generated from the [`table`](super::table).

use super::flags::Kind;
use super::table::{GROUPS, INERT};

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");

const INTRODUCTION: &str = "\
<!-- `UPDATE=1 cargo test -p quorate-daemon reference` writes this file from
server/daemon/src/config/table.rs. -->

# Configuration

Configure the server with flags (`--data-dir=/srv/quorate`) or environment variables
(`ETCD_DATA_DIR=/srv/quorate`). As in etcd, setting the same option both ways is an error. The
packaged systemd service reads its variables from `/etc/default/quorate`. Variables such as
`QUORATE_DEFAULT_DATA_DIR` only change a default; the container image uses them.

Alternatively, put all settings in a YAML or JSON file and pass it with `--config-file`. The keys
are the flag names without `--`. etcd's sections, such as `client-transport-security`, work too:

```yaml
name: m1
data-dir: /srv/quorate
listen-client-urls: https://10.0.0.1:2379,https://127.0.0.1:2379
advertise-client-urls: https://10.0.0.1:2379
cert-file: /etc/quorate/server.crt
key-file: /etc/quorate/server.key
```

As in etcd, anchors and merge keys (`<<`) work, and the last value of a repeated key wins. An
unknown key is an error in a TLS section, and a warning elsewhere. `quorate restore`, `rescue` and
`util` read the same variables, and the file in `ETCD_CONFIG_FILE`.

| type | value |
|---|---|
| text | A string; see the description for its syntax |
| path | A file or directory |
| list | Comma-separated strings, or a YAML list |
| urls | A list of URLs |
| bool | `true` or `false`. `--debug` means `--debug=true` |
| number | An integer |
| size | Bytes, or a number with a unit. `kB`, `MB`, `GB` and `TB` are powers of 1000; `KiB`, `MiB`, `GiB` and `TiB` are powers of 1024. `8Gi` means `8GiB` |
| duration | Numbers with the units `d`, `h`, `m`, `s`, `ms`, `us` or `ns`, such as `1h30m`. Only `0` needs no unit. In a config file, etcd's own settings read a bare number as nanoseconds, unless their description names a unit |

A time needs its zone: `2026-12-24T18:30:00+01:00`, `2026-12-24 18:30 +01`, or
`2026-12-24 17:30 UTC`. The commands read sizes, durations and times in the same way.
";

const INERT_HEADING: &str = "
## etcd compatibility flags

Quorate accepts these etcd 3.4 to 3.7 flags and their variables, so an existing etcd configuration
works unchanged. Setting one to anything but etcd's default logs a warning.

| settings | why they do not apply |
|---|---|
";

fn text() -> String {
    let mut out = INTRODUCTION.to_owned();
    for (group, flags) in GROUPS {
        out += &format!(
            "\n## {group}\n\n| setting | type | default | description |\n|---|---|---|---|\n"
        );
        for flag in flags {
            let name = flag.name;
            let variable = flag.variable();
            let kind = kind(flag.kind);
            let default = code(flag.default);
            let meaning = marked_up(flag.doc);
            out += &format!("| `--{name}`<br>`{variable}` | {kind} | {default} | {meaning}");
            if let Some(older) = flag.older_name {
                out += &format!(" Formerly `--{older}`.");
            }
            out += " |\n";
        }
    }
    out + &inert()
}

/// The flags without an effect, by reason.
fn inert() -> String {
    let mut out = INERT_HEADING.to_owned();
    let mut by_reason: Vec<(&str, Vec<String>)> = Vec::new();
    for flag in INERT {
        let names = [Some(flag.name), flag.older_name].into_iter().flatten();
        let names = names.map(|name| format!("`--{name}`"));
        match by_reason.iter_mut().find(|(reason, _)| *reason == flag.doc) {
            Some((_, others)) => others.extend(names),
            None => by_reason.push((flag.doc, names.collect())),
        }
    }
    for (reason, names) in by_reason {
        out += &format!("| {} | {} |\n", names.join(", "), marked_up(reason));
    }
    out
}

/// Marks flags, and words with characters that have a meaning in Markdown, as code.
fn marked_up(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        let name = word.trim_end_matches(['.', ',', ';', ':']);
        if name.starts_with("--") || name.contains(['_', '*', '<']) {
            format!("`{name}`{}", &word[name.len()..])
        } else {
            word.to_owned()
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

fn kind(kind: Kind) -> String {
    match kind {
        Kind::Choice(words) => words.iter().copied().map(code).collect::<Vec<_>>().join(", "),
        _ => kind.value_name().to_lowercase(),
    }
}

fn code(text: &str) -> String {
    match text {
        "" => String::new(),
        _ => format!("`{text}`"),
    }
}

#[test]
fn the_reference_matches_the_flag_table() {
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(FILE, text()).expect("it is writable");
        return;
    }
    let found = std::fs::read_to_string(FILE).expect("docs/configuration.md is readable");
    assert!(
        found == text(),
        "run UPDATE=1 cargo test -p quorate-daemon reference, then commit docs/configuration.md"
    );
}

#[test]
fn the_example_config_file_is_valid() {
    let (_, example) = INTRODUCTION.split_once("```yaml\n").expect("an example");
    let (example, _) = example.split_once("```").expect("its end");
    let read = |_: &std::path::Path| Ok(example.into());
    let parsed = super::parse(vec!["--config-file=q".into()], [], read);
    let Ok(super::ParsedFlags::Run((_, warnings))) = parsed else {
        panic!("{parsed:?}");
    };
    assert_eq!(warnings, [""; 0]);
}
