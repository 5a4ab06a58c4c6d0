//! The executable. Its name selects what it does, so that the packages need only one file:
//!
//! | name | runs |
//! |---|---|
//! | `quoratectl`, `etcdctl` | the command line client |
//! | `etcdutl` | the commands of etcd's offline tool |
//! | any other, such as `quorate` or `etcd` | the server, or the command in its first argument |

#![deny(clippy::print_stderr, clippy::print_stdout)]

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::process::ExitCode;

use quorate::Invocation;
use quorate::demo;
use quorate_client::cli::note;
use quorate_daemon::config::{Config, LogOutput, version};
use quorate_daemon::shutdown::{self, Phase};
use quorate_daemon::{logging, memory, serve};
use quorate_migrate::Migrate;
use quorate_net::Scheme;
use quorate_net::limits;
use quorate_proto::shell::{quote, quote_path};
use quorate_util::{self as util, etcdutl};

#[global_allocator]
static ALLOCATOR: memory::Allocator = memory::Allocator;

fn main() -> ExitCode {
    let program = std::env::args_os().next().unwrap_or_default();
    let name = Path::new(&program).file_name().unwrap_or_default().to_string_lossy();
    // A client that was saved under a name such as `quoratectl-0.2` must not start a server.
    if name.contains("quoratectl") || name.contains("etcdctl") {
        quorate_ctl::main()
    } else if name == "etcdutl" {
        etcdutl::run()
    } else {
        run_server_or_command()
    }
}

fn run_server_or_command() -> ExitCode {
    let read = |path: &Path| std::fs::read(path);
    match quorate::parse(std::env::args_os().skip(1), std::env::vars_os(), read) {
        Ok(Invocation::Serve(config, warnings)) => serve(*config, &warnings),
        Ok(Invocation::Version) => util::finish(util::print_lines(version::text().lines())),
        Ok(Invocation::Help(text)) => util::finish(util::print_lines(text.split('\n'))),
        Ok(Invocation::Util(command)) => {
            util::finish(util::execute(&command, quorate::command_line))
        }
        Ok(Invocation::Init(command)) => util::finish(util::init(&command)),
        Ok(Invocation::Migrate(command)) => util::finish(migrate(&command)),
        Ok(Invocation::Rescue(command)) => util::finish(util::rescue(&command)),
        Ok(Invocation::Restore(command)) => util::finish(util::restore(&command)),
        Ok(Invocation::Demo(flags)) => util::finish(demo(&flags)),
        Ok(Invocation::TestServer(config, warnings)) => {
            util::finish(quorate::test_server::run(*config, &warnings))
        }
        Err(error) => {
            error.to_string().lines().for_each(|line| note!("{line}"));
            ExitCode::from(error.exit_code())
        }
    }
}

fn migrate(command: &Migrate) -> util::Done {
    quorate_migrate::run(command, shutdown::next_signal())?;
    Ok(true)
}

fn demo(flags: &[String]) -> util::Done {
    quorate_net::runtime()?.block_on(demo::run(flags, shutdown::next_signal()))
}

fn serve(config: Config, warnings: &[String]) -> ExitCode {
    demo::end_with_parent();
    memory::configure(quorate_node::MemoryBudget::of(&config.member));
    if let Err(error) = logging::init(&config) {
        return util::finish(Err(error.into()));
    }
    let ended = run(config, warnings);
    logging::flush();
    ended
}

fn run(config: Config, warnings: &[String]) -> ExitCode {
    let is_log_on_stderr = config.log_outputs.contains(&LogOutput::Stderr);
    limits::raise_max_open_files();
    for warning in warnings {
        tracing::warn!("{warning}");
    }
    let started = shutdown::start_watchdog(&config);
    let (stop, runtime) = match started.and_then(|stop| Ok((stop, quorate_net::runtime()?))) {
        Ok(started) => started,
        Err(error) => {
            tracing::error!(%error, "cannot create the event loop");
            return ExitCode::FAILURE;
        }
    };
    runtime.spawn(memory::return_unused());
    let result = runtime.block_on(serve::run(&config, stop, |_| print_examples(&config)));
    shutdown::enter(Phase::Stopping);
    logging::flush();
    let exit_code = match result {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(error) => {
            tracing::error!("{error}");
            // Otherwise the server would appear to exit without a reason.
            if !is_log_on_stderr {
                util::note(&error);
            }
            ExitCode::from(error.exit_code())
        }
    };
    // Dropping the runtime would wait for its blocking tasks, which may hang.
    runtime.shutdown_background();
    exit_code
}

/// Prints commands to try, if standard output is a terminal.
fn print_examples(config: &Config) {
    if !io::stdout().is_terminal() {
        return;
    }
    let mut urls = config.listen_client_urls.iter();
    let Some(listen) = urls.find(|listen| !listen.url.scheme.is_unix()) else {
        return;
    };
    let url = &listen.url;
    let mut text = format!(
        "\nQuorate {} is listening on {url}. Data directory: {}\n",
        version::QUORATE_VERSION,
        quote_path(&config.member.data_dir),
    );
    if config.enable_v2 && url.scheme == Scheme::Http {
        let wait_url = quote(&format!("{url}/v2/keys/greeting?wait=true"));
        let url = quote(&url.to_string());
        text += &format!(
            "Try:\n\n  \
             curl {url}/v2/keys/greeting -X PUT -d value=hello\n  \
             curl {url}/v2/keys/greeting\n  \
             curl {wait_url}        # waits for the next change\n  \
             etcdctl --endpoints {url} get --prefix /\n"
        );
    }
    // Writing to a stopped terminal blocks.
    std::thread::spawn(move || drop(util::print_lines(text.split('\n'))));
}
