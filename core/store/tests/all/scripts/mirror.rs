//! The commands of a script for mirrors.
//!
//! ```text
//! mirror begin SOURCE complete=N [attempt=N]
//! mirror write AFTER REVISION [compacted=N] [leases=ID:TTL,ID:TTL]    followed by indented lines:
//!   REVISION.SUB KEY [VALUE] [created=N] [version=N] [lease=N]         version 0 deletes
//! mirror leases [ID:TTL,ID:TTL]
//! mirror end REVISION [index=N] [attempt=N]                           followed by indented lines:
//!   PATH [VALUE] [ttl=N]                                               a directory has no value
//! mirror v2 AFTER REVISION                                            followed by indented lines:
//!   REVISION PATH [VALUE] [ttl=N] [created=N]                          created=0 deletes
//! mirror freeze | mirror resume
//! mirror users NAME
//! mirrored
//! ```

use quorate_store::auth::User;
use quorate_store::command::Blob;
use quorate_store::mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
use quorate_store::tree::Path;
use quorate_store::{Auth, Revision};

use super::parse::{Read, Words, number, wrong};

pub(crate) fn change(words: &mut Words<'_>, lines: &mut &[&str]) -> Read<Change> {
    Ok(match words.next()? {
        "begin" => Change::Begin {
            source: words.number()? as u64,
            complete_at: Revision::new(words.numbered("complete")? as u64),
            attempt: words.numbered("attempt")? as u64,
        },
        "write" => {
            let compacted = words.option("compacted").map_or(Ok(-1), number)?;
            let leases = leases(words.option("leases").unwrap_or_default())?;
            Change::Write(Batch {
                after: revision(words.next()?)?,
                revision: revision(words.next()?)?,
                compacted,
                leases,
                writes: indented(lines, write)?,
            })
        }
        "leases" => Change::Leases(leases(words.next().unwrap_or_default())?),
        "end" => Change::End {
            revision: revision(words.next()?)?,
            attempt: words.numbered("attempt")? as u64,
            v2: V2Tree { index: words.numbered("index")? as u64, nodes: indented(lines, node)? },
        },
        "v2" => Change::WriteV2(V2Batch {
            after: revision(words.next()?)?,
            revision: revision(words.next()?)?,
            writes: indented(lines, v2_write)?,
        }),
        "freeze" => Change::Freeze,
        "resume" => Change::ResumeExpiry,
        "users" => {
            let users = [(words.next()?.to_owned(), User::default())];
            Change::Users(Auth::imported(false, 0, [], users).into())
        }
        other => return wrong(format!("what is {other:?}?")),
    })
}

/// Parses the indented lines at the beginning.
fn indented<T>(lines: &mut &[&str], parse: fn(&mut Words<'_>) -> Read<T>) -> Read<Vec<T>> {
    let mut parsed = Vec::new();
    while let Some((line, rest)) = lines.split_first()
        && line.starts_with(' ')
    {
        *lines = rest;
        let mut words = Words::of(line);
        parsed.push(parse(&mut words)?);
        words.finish()?;
    }
    Ok(parsed)
}

fn write(words: &mut Words<'_>) -> Read<Write> {
    let Some((at, sub)) = words.next()?.split_once('.') else {
        return wrong("a write begins with REVISION.SUB");
    };
    let at = revision(at)?;
    Ok(Write {
        revision: at,
        sub: number(sub)? as u32,
        key: words.bytes()?,
        value: Blob::new(words.bytes().unwrap_or_default()),
        create: words.option("created").map_or(Ok(at), revision)?,
        version: words.option("version").map_or(Ok(1), number)? as u64,
        lease: words.numbered("lease")?,
    })
}

fn v2_write(words: &mut Words<'_>) -> Read<V2Write> {
    let at = revision(words.next()?)?;
    Ok(V2Write {
        revision: at,
        create: words.option("created").map_or(Ok(at), revision)?,
        node: node(words)?,
    })
}

fn node(words: &mut Words<'_>) -> Read<V2Node> {
    let ttl_s = Some(words.numbered("ttl")? as u64).filter(|ttl_s| *ttl_s > 0);
    let path = Path::parse(words.bytes()?).expect("a path");
    let value = Blob::new(words.bytes().unwrap_or_default());
    Ok(V2Node { path, is_dir: value.bytes.is_empty(), value, ttl_s })
}

fn revision(word: &str) -> Read<Revision> {
    Ok(Revision::new(number(word)? as u64))
}

fn leases(list: &str) -> Read<Vec<(i64, i64)>> {
    let parts = list.split(',').filter(|part| !part.is_empty());
    let pairs = parts.map(|part| match part.split_once(':') {
        Some((id, ttl_s)) => Ok((number(id)?, number(ttl_s)?)),
        None => wrong("a lease is ID:TTL"),
    });
    pairs.collect()
}
