//! `keyward drill`: rehearses a disaster on real processes, and reports the effect on every call.
//!
//! # Files
//! * `app.rs` and `app/` are `drill app`, which needs no file.
//! * `definition.rs` is the TOML file of a drill, and `check/` finds its errors before it runs.
//!   `shipped.rs` has the drills that the binary contains.
//! * `provision.rs` starts the Regions. `runner.rs` runs the loads and steps, and records them in
//!   `history.rs`.
//! * `aws_access.rs` prepares the loads that call in AWS's protocol.
//! * `limits.rs` checks the drill's promises, and `invariants/` what must hold in every drill.
//! * `program.rs` and `application.rs` run programs, and `witness.rs` looks for their calls.
//! * `undo.rs` ends the faults in an existing deployment.
//! * `key_store.rs` runs the proxies of external key stores.
//! * `upgrade/` changes the binaries of nodes, for a rolling upgrade.
//! * `report.rs` writes the report, and `sign.rs` signs it.

mod app;
mod application;
mod aws_access;
mod change_generator;
mod check;
mod ciphertext_sample;
mod command_text;
mod definition;
mod deployment;
mod diagnostics;
mod effect;
mod final_checks;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod health_monitor;
mod history;
mod invariants;
mod key_store;
mod limits;
mod load_end;
mod load_generator;
mod page;
mod program;
mod provision;
mod region_access;
mod region_monitor;
mod report;
mod runner;
mod shipped;
mod sign;
mod step_command;
mod undo;
mod upgrade;
mod verdict;
mod witness;

use std::path::{Path, PathBuf};

use clap::Subcommand;
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_terminal::output::{self, Format, outln, print_fields, print_list, print_table};
use keyward_terminal::{Failure, fields, row};
use serde_json::Value;

use self::definition::Drill;
use self::deployment::Deployment;
use self::effect::ResourceNames;
use self::history::DrillHistory;
use self::report::{DrillReport, ReportHeader};
use self::sign::ReportSigner;
use self::upgrade::{Binaries, BinaryArgs, Upgrade};
use self::verdict::Verdict;
pub use self::witness::mark_calls;

/// The commands of `keyward drill`.
#[derive(Subcommand)]
pub enum DrillCommand {
    /// List the drills that this program contains
    #[command(after_help = "Example:\n  keyward drill list\n  keyward drill run leader-kill")]
    List,
    /// Print the file of a shipped drill, to read or to change it
    #[command(after_help = "Example:\n  keyward drill show leader-kill > my-drill.toml")]
    Show {
        /// A name from `keyward drill list`
        name: String,
    },
    /// Check the file of a drill. Shows each error with its line, column and fix
    #[command(after_help = "Example:\n  keyward drill check my-drill.toml")]
    Check {
        /// The drill's file, or a name from `keyward drill list`
        file: PathBuf,
    },
    /// Run a drill, and check its promises. Starts Regions on this machine, or uses an existing
    /// deployment
    #[command(after_help = "Examples:
  keyward drill run region-lost --report region-lost
  keyward drill run rolling-upgrade --old-binary /usr/bin/keyward

Exit status 0 means that all promises held. The report consists of report.html, report.json (signed), junit.xml and
history.csv, which contains every call.")]
    Run {
        /// The drill's file, or a name from `keyward drill list`
        file: PathBuf,
        /// The directory for the report
        #[arg(long, value_name = "DIR", default_value = "drill-report")]
        report: PathBuf,
        /// The first port of the Regions: node N of the first Region listens on this port + N
        #[arg(long, default_value_t = 7500, value_parser = clap::value_parser!(u16).range(1024..=60000))]
        port_base: u16,
        /// Succeed only if a promise is broken, to test that the drill can fail
        #[arg(long)]
        expect_fail: bool,
        /// The binaries of an upgrade
        #[command(flatten)]
        binaries: BinaryArgs,
    },
    /// Show how your own application behaves when its key service has a bad day
    #[command(after_help = "Examples:
  keyward drill app -- python job.py
  keyward drill app --seed seed.toml --probe http://127.0.0.1:8080/orders -- node server.js

Exit status: 0 if every check passed, 1 if there is a weakness, 4 if there is none but something was not observed.")]
    App(Box<app::AppArgs>),
    /// Run the application of the drill `vault-of-files`. Only that drill calls this
    #[command(hide = true)]
    VaultOfFiles {
        /// Its arguments
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Verify a report: that it was not changed after it was signed, and who signed it
    #[command(after_help = "Example:\n  keyward drill verify region-lost")]
    Verify {
        /// The directory of the report
        report: PathBuf,
    },
}

/// Runs a command.
pub fn drill(
    format: Format,
    command: DrillCommand,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(dispatch(format, command))
}

async fn dispatch(format: Format, command: DrillCommand) -> Result<(), Failure> {
    keyward_client::set_user_agent(witness::OWN_MARK);
    match command {
        DrillCommand::App(args) => Box::pin(app::run(format, *args)).await,
        DrillCommand::List => shipped::list(format),
        DrillCommand::Show { name } => {
            match (format, shipped::text(&name)?) {
                (Format::Table, text) => {
                    output::write(text.as_bytes()).map_err(|e| output::write_error(&e))?;
                }
                (Format::Json, text) => print_fields(format, &fields![Toml = text]),
            }
            Ok(())
        }
        DrillCommand::Check { file } => {
            let (drill, _) = shipped::read(&file)?;
            print_fields(
                format,
                &fields![
                    Name = drill.name,
                    Regions = drill.regions(),
                    Seconds = drill.load_duration().as_secs(),
                    Loads = drill.load.len(),
                    Steps = drill.step.len(),
                    Promises = drill.promise.len()
                ],
            );
            Ok(())
        }
        DrillCommand::Run { file, report, port_base, expect_fail, binaries } => {
            let (drill, text) = shipped::read(&file)?;
            let binaries = binaries.check(&drill, &file).await?;
            let dir = std::env::temp_dir().join(format!("keyward-drill-{}", std::process::id()));
            let result =
                run(format, &drill, binaries, (&file, text), &report, &dir, port_base).await;
            // The directory may not exist.
            drop(std::fs::remove_dir_all(&dir));
            let broken = result?;
            match (broken.is_empty(), expect_fail) {
                (true, false) | (false, true) => Ok(()),
                (false, false) => Err(Failure::new(format!("broken: {}", broken.join(", ")))
                    .next(format!("open {}", report.join(report::PAGE).display()))),
                (true, true) => Err(Failure::new(
                    "all promises held, but --expect-fail expects a broken promise",
                )),
            }
        }
        DrillCommand::VaultOfFiles { arguments } => {
            let arguments = [program::EXAMPLE.to_owned()].into_iter().chain(arguments);
            vault_of_files::run(clap::Parser::parse_from(arguments))
                .await
                .map_err(Failure::from_error)
        }
        DrillCommand::Verify { report } => {
            let (report, fingerprint) = sign::verify(&report)?;
            print_fields(
                format,
                &fields![
                    Name = report["Name"].clone(),
                    Date = report["Date"].clone(),
                    Held = report["Held"].clone(),
                    HistorySha256 = report["HistorySha256"].clone(),
                    SignedBy = fingerprint
                ],
            );
            Ok(())
        }
    }
}

/// Runs a drill and writes its report. Returns the broken promises and invariants. `dir` is a
/// directory for temporary files.
async fn run(
    format: Format,
    drill: &Drill,
    binaries: Option<Binaries>,
    (file, text): (&Path, String),
    report_dir: &Path,
    dir: &Path,
    port_base: u16,
) -> Result<Vec<String>, Failure> {
    let print = |line: String| {
        if format == Format::Table {
            outln!("{line}");
        }
    };
    let (stop, mut stopped) = tokio::sync::oneshot::channel();
    keyward_terminal::on_stop_signal(|exit| {
        drop(stop.send(Failure::new("the drill was stopped, and has no report").with_exit(exit)));
    })?;
    // The directories are created first, so that a drill does not run if its report cannot be
    // written.
    for dir in [report_dir, &dir.join("work")] {
        std::fs::create_dir_all(dir)
            .map_err(|e| Failure::new(format!("cannot create {}: {e}", dir.display())))?;
    }
    let regions = drill.regions().join(", ");
    let start = async {
        match &drill.topology {
            Some(topology) => {
                let nodes = topology.nodes.get_ref();
                print(format!("{}: starting {regions} with {nodes} node(s) each", drill.name));
                Deployment::start(drill, binaries.as_ref(), dir, port_base).await
            }
            None => {
                print(format!("{}: attaching to {regions}", drill.name));
                Deployment::attach(drill, file, &dir.join("work")).await
            }
        }
    };
    let deployment = tokio::select! {
        Ok(failure) = &mut stopped => Err(failure),
        deployment = start => deployment,
    }?;
    let result = tokio::select! {
        Ok(failure) = &mut stopped => Err(failure),
        result = run_with_signer(drill, &deployment, print) => result,
    };
    let names = resource_names(&deployment);
    let upgrade = deployment.upgrade.as_ref().map(Upgrade::report);
    let undone = match deployment.dev {
        Some(dev) => {
            dev.stop().await;
            Ok(())
        }
        None => deployment.undo.finish(&deployment).await,
    };
    let (history, signer) = result?;
    let drill = &drill.with_duration(history.duration);
    let mut verdicts = verdict::check_all(drill, &history, &names);
    verdicts.extend(upgrade.iter().flat_map(|upgrade| upgrade.verdicts(&history)));
    let date = keyward_terminal::output::date(Some(&prost_types::Timestamp {
        seconds: RealEnv.wall_now_ms() / 1000,
        nanos: 0,
    }));
    let options = binaries.as_ref().map(Binaries::options).unwrap_or_default();
    let commands = vec![
        format!("keyward drill check {}", file.display()),
        format!("keyward drill run {} --report {}{options}", file.display(), report_dir.display()),
        format!("keyward drill verify {}", report_dir.display()),
    ];
    let header = ReportHeader { text, date, commands };
    let report = DrillReport::new(drill, header, &history, verdicts, upgrade);
    report.save(report_dir, drill, &history, &signer)?;
    if let (Some(upgrade), Format::Table) = (&report.upgrade, format) {
        let rows = upgrade.rows().into_iter().map(|row| row.into_iter().map(Value::from).collect());
        let columns = upgrade.columns();
        let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
        outln!("");
        print_table(&columns, &rows.collect::<Vec<_>>());
    }
    print_verdicts(format, &report.verdicts);
    print(format!("\nReport: {}", report_dir.join(report::PAGE).display()));
    undone.map(|()| report.broken())
}

/// Runs a drill. Loads the signing key first, so that a drill does not run without one.
async fn run_with_signer(
    drill: &Drill,
    deployment: &Deployment,
    print: impl FnMut(String),
) -> Result<(DrillHistory, ReportSigner), Failure> {
    let signer = ReportSigner::new(&deployment.operator_pem()?)?;
    Ok((runner::run(drill, deployment, print).await?, signer))
}

/// Returns the drill's names of keys and principals, by the ids and ARNs in commands.
fn resource_names(deployment: &Deployment) -> ResourceNames {
    let keys = deployment.keys.iter().map(|(name, id)| (id.clone(), name.clone()));
    let principals = deployment.principals.iter();
    let principals = principals.map(|(name, principal)| (principal.arn.clone(), name.clone()));
    let user = deployment.dev.as_ref().map(|dev| (dev.user(), String::new()));
    ResourceNames {
        keys: keys.collect(),
        principals: principals.chain(user).collect(),
        keys_in_stores: deployment.keys_in_stores.clone(),
    }
}

fn print_verdicts(format: Format, verdicts: &[Verdict]) {
    let rows: Vec<_> = verdicts
        .iter()
        .map(|verdict| {
            row![
                Verdict = if verdict.held { "held" } else { "BROKEN" },
                Promise = verdict.name,
                Subject = verdict.subject,
                Promised = verdict.promised,
                Measured = verdict.measured
            ]
        })
        .collect();
    if format == Format::Table {
        outln!("");
    }
    print_list(format, "Verdicts", &rows);
}
