//! `cargo xtask sample NAME PROGRAMS`: writes a new sample of stored data.

use std::path::Path;

use anyhow::{Result, bail};

fn main() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [name, programs] = &arguments[..] else { bail!("usage: write-sample NAME PROGRAMS") };
    let archive = quorate_testkit::stored::write(name, Path::new(programs))?;
    println!("wrote {}; add it to testing/e2e/tests/quick/stored.rs", archive.display());
    Ok(())
}
