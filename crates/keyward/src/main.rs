//! `keyward`: the server, development Regions, and the command line for operators and users, in one
//! binary.
//!
//! **Invariant:** this crate only reads the command line. Everything else is in the libraries.
//!
//! `cli.rs` assembles the command line from the crates `commands`, `ui`, `dev` and `drill`. `help.rs` lays out its help.

// All output goes through `keyward_terminal::output`, which reports write errors and escapes control
// characters.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod cli;
#[cfg(test)]
#[path = "../../../tests/support/fuzz.rs"]
mod fuzz;
#[cfg(test)]
mod fuzz_tests;
mod help;
mod manual;
#[cfg(test)]
#[path = "../../../tests/surface/command_line.rs"]
mod surface;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use keyward_node::Config;
use keyward_terminal::output::{self, Format};
use keyward_terminal::{Exit, Failure, fields};

use cli::{Cli, Command, ConfigCommand};

fn main() -> ExitCode {
    // Nearly every command reads a private key, so none is exempt.
    if let Err(error) = keyward_env::forbid_dumps() {
        return output::report(&Failure::from_error(error)).into();
    }
    keyward_pkcs11::serve_if_child();
    match Cli::try_parse() {
        Ok(cli) => {
            output::print_errors_as(cli.format());
            start(cli)
        }
        Err(_) if asks_for_all() => {
            let printed = output::write(help::all(Cli::command()).as_bytes());
            printed.map_or_else(|e| output::report(&output::write_error(&e)), |()| 0).into()
        }
        Err(error) => {
            let is_help =
                [ErrorKind::DisplayHelp, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
            let help = is_help
                .contains(&error.kind())
                .then(|| help::short(Cli::command()).try_get_matches());
            print_parser_output(&help.and_then(Result::err).unwrap_or(error))
        }
    }
}

fn asks_for_all() -> bool {
    ["help", "--help"].into_iter().any(|first| std::env::args_os().skip(1).eq([first, "--all"]))
}

/// Prints clap's output: help, the version, or a usage error.
fn print_parser_output(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() {
        let printed = error.print().and_then(|()| output::write(b""));
        return printed.map_or_else(|e| output::report(&output::write_error(&e)), |()| 0).into();
    }
    // Parsing failed, so the output format is only known from the raw arguments.
    let arguments: Vec<_> = std::env::args().collect();
    let json = arguments.windows(2).any(|pair| pair == ["--output", "json"])
        || arguments.iter().any(|argument| argument == "--output=json")
        || std::env::var("KEYWARD_OUTPUT").is_ok_and(|format| format == "json");
    if !json {
        let _ = error.print();
        return ExitCode::from(Exit::Usage as u8);
    }
    output::print_errors_as(Format::Json);
    let text = error.to_string();
    let text = text.trim_prefix("error: ").trim();
    output::report(&Failure::usage(text)).into()
}

fn start(cli: Cli) -> ExitCode {
    #[cfg(feature = "sabotage")]
    match keyward_env::sabotage::select_by_environment() {
        Ok(None) => {}
        Ok(Some(bug)) => {
            output::print_error_line(&format!(
                "warning: this build runs with a deliberate bug. {}",
                bug.what()
            ));
        }
        Err(why) => return output::report(&Failure::new(why)).into(),
    }
    output::clean_up_before_exit(keyward_pkcs11::finalize_pkcs11_modules);
    // rustls needs a process-wide crypto provider. A second call fails, which is harmless.
    drop(keyward_outgoing::tls_provider().install_default());
    let workers = match cli.command {
        // The plugin only forwards calls. More threads would cost memory, and time to wake each
        // other.
        Command::Common(keyward_commands::Command::KubernetesPlugin(_)) => 1,
        _ => std::thread::available_parallelism().map_or(2, usize::from),
    };
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(workers).enable_all().build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(run(cli)),
        Err(error) => Err(Failure::new(format!("cannot start the async runtime: {error}"))),
    };
    keyward_pkcs11::finalize_pkcs11_modules();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => output::report(&failure).into(),
    }
}

async fn run(mut cli: Cli) -> Result<(), Failure> {
    keyward_node::end_with_parent()?;
    keyward_drill::mark_calls();
    cli.connect.check_key_option()?;
    match (&cli.profile_name, &cli.command) {
        (None, _) => {}
        (
            Some(name),
            Command::Common(_) | Command::Host(_) | Command::Ui(_) | Command::Profile(_),
        ) => keyward_commands::profiles::apply_profile(name, &mut cli.connect)?,
        (Some(_), _) => {
            return Err(Failure::usage("this command uses no profile").next("omit --profile"));
        }
    }
    let format = cli.format();
    match cli.command {
        Command::Server { file, overrides } => {
            let config = Config::load(&file.config, &overrides).map_err(|e| {
                Failure::from_error(e)
                    .next("`keyward config check` shows the effective configuration")
            })?;
            keyward_terminal::start_log(&config.observe.log, config.observe.log_format);
            keyward_node::run(config, keyward_terminal::shutdown_signal()).await
        }
        Command::Config(ConfigCommand::Check { file, overrides }) => {
            let config = Config::load(&file.config, &overrides).map_err(Failure::from_error)?;
            keyward_node::check(&config, format)
        }
        Command::Dev(command) => keyward_dev::run(command, &cli.connect).await,
        Command::Common(command) => command.run(&cli.connect, &keyward_host::ThisMachine).await,
        Command::Host(command) => command.run(&cli.connect).await,
        Command::Profile(command) => command.run(&cli.connect),
        Command::Ui(args) => {
            keyward_ui::run(args, &cli.connect, keyward_terminal::shutdown_signal()).await
        }
        Command::Drill(command) => keyward_drill::drill(format, command).await,
        Command::Parity => {
            let page = include_str!("../../../docs/reference/parity.md");
            match format {
                Format::Table => {
                    output::write(page.as_bytes()).map_err(|e| output::write_error(&e))?
                }
                Format::Json => output::print_fields(format, &fields![Markdown = page]),
            }
            Ok(())
        }
        Command::Manual { directory } => {
            let pages = manual::write(Cli::command(), &directory)?;
            output::print_done(format, &format!("wrote {pages} pages to {}", directory.display()));
            Ok(())
        }
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "keyward", &mut script);
            output::write(&script).map_err(|e| output::write_error(&e))
        }
    }
}
