//! `cargo xtask systems COUNT`: starts clean Debian systems, to try the packages in them.

use anyhow::{Context, Result};
use quorate_interop::{Installation, System, cluster, create_network};
use quorate_programs::workspace;

fn main() -> Result<()> {
    let count = std::env::args().nth(1).context("how many systems?")?.parse()?;
    let mut installation = Installation::start();
    installation.finish(&[(&workspace::target().join("packages"), "/packages")]);
    create_network()?;
    let systems = cluster(&installation, count)?;
    for System { name, init, .. } in &systems {
        println!("{name}: nsenter --all --target {init} env --chdir /root bash --login");
    }
    let pid = std::process::id();
    println!("A browser that reaches them: nsenter --net --target {pid} chromium --no-sandbox");
    println!("Press Enter to stop them.");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}
