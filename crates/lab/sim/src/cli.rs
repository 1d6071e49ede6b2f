//! Runs simulated Regions by seed, and prints the command that replays a failure.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use clap::Parser;
use keyward_env::sabotage::Bug;
use parking_lot::Mutex;

use crate::plan::Plan;
use crate::runtime::Limits;
use crate::{Counters, ExcludedFaults, Options, Outcome, Scene, run, shrink};

const EXAMPLES: &str = "\
Examples:
  keyward-sim --seeds 0..200 --jobs 2              200 seeds, on two cores
  keyward-sim --seed 31                            one seed; prints its trace hash
  keyward-sim --seed 31 --shrink                   the faults that a failure needs
  keyward-sim --regions --seeds 0..50              50 seeds with three Regions each
  keyward-sim --access --seeds 0..50               50 seeds that also give and revoke access
  keyward-sim --upgrade --seeds 0..50              50 seeds with nodes of mixed versions
  keyward-sim --restores --seeds 0..50             50 seeds that return Regions to older state
  keyward-sim --backups --seeds 0..50              50 seeds that restore from a continuous backup
  keyward-sim --histories --seeds 0..50            50 seeds that fill a store with many histories
  keyward-sim --founding --seeds 0..10000          peers that found a Region by themselves
  keyward-sim --splits --seeds 0..1000             nodes that unlock each other
  keyward-sim --scene unreachable-holder           200 seeds of one scene
  keyward-sim --seed 31 --without stale-disks,4    without stale disks and fault 4

Exit code: 0 all invariants hold, 1 a seed violates an invariant or exceeds a limit, 2 invalid
arguments, or no failure to shrink.";

/// Simulates a Region of three to five nodes with random faults, and checks its invariants.
#[derive(Parser)]
#[command(name = "keyward-sim", after_help = EXAMPLES)]
struct Arguments {
    /// Runs one seed, and prints its trace hash.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Runs a range of seeds. `0..200` runs the seeds 0 to 199.
    #[arg(long, value_parser = parse_seeds, default_value = "0..200")]
    seeds: (u64, u64),
    /// Threads, 1 to 256. Each one runs whole seeds.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    /// How long faults are injected, in simulated seconds, 1 to 3600. The default is 20 to 40, by
    /// the seed.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    faults: Option<u64>,
    /// Faults to leave out, separated by commas: audit, clocks, disks, transfers, stale-disks,
    /// links, members, roots, stops, streams, network, or the number of a single fault. `--shrink`
    /// prints the list to use.
    #[arg(long, default_value = None)]
    without: Option<ExcludedFaults>,
    /// Simulates three Regions at once, with faults between them.
    #[arg(long, conflicts_with = "growing")]
    regions: bool,
    /// Also gives and revokes access: by key policy, IAM policy, grant, session and access key.
    #[arg(long, conflicts_with_all = ["regions", "scene"])]
    access: bool,
    /// Also retries changes as SDKs do, with one invocation id for all attempts.
    #[arg(long, conflicts_with_all = ["regions", "scene", "upgrade"])]
    retries: bool,
    /// Also gives sessions to web identities, and deletes and recreates their providers.
    #[arg(long, conflicts_with_all = ["regions", "scene", "upgrade", "founding"])]
    web_identity: bool,
    /// Starts each Region on old binaries. An operator upgrades nodes, goes back, and finalizes.
    #[arg(long, conflicts_with = "scene")]
    upgrade: bool,
    /// Simulates only peers that found a Region by themselves.
    #[arg(long, conflicts_with_all = ["regions", "access", "retries", "upgrade", "scene", "growing", "faults", "without", "shrink"])]
    founding: bool,
    /// Simulates only nodes that unlock each other.
    #[arg(long, conflicts_with_all = ["regions", "access", "retries", "web_identity", "upgrade", "founding", "restores", "backups", "scene", "growing", "faults", "without", "shrink"])]
    splits: bool,
    /// Simulates an operator who restores, recovers and promotes three Regions, and starts old disks.
    #[arg(long, conflicts_with_all = ["regions", "access", "retries", "web_identity", "upgrade", "founding", "scene", "growing", "faults"])]
    restores: bool,
    /// Simulates a backup job and a store that fail, and then the loss of all machines.
    #[arg(long, conflicts_with_all = ["regions", "access", "retries", "web_identity", "upgrade", "founding", "restores", "scene", "growing", "faults", "without", "shrink"])]
    backups: bool,
    /// Simulates an operator who restores a store to chosen times, and recovers from lagging nodes.
    #[arg(long, conflicts_with_all = ["regions", "access", "retries", "web_identity", "upgrade", "founding", "restores", "backups", "scene", "growing", "faults"])]
    histories: bool,
    /// Plays one scene, without other faults.
    #[arg(long, value_name = "NAME", value_parser = parse_scene, conflicts_with_all = ["regions", "growing", "faults", "without", "shrink"])]
    scene: Option<Scene>,
    /// Runs only those seeds whose Region grows to five machines.
    #[arg(long, conflicts_with = "seed")]
    growing: bool,
    /// Stops at the first seed that violates an invariant.
    #[arg(long)]
    first: bool,
    /// Leaves out all faults that a failure does not need, and prints the others. With --seeds,
    /// this applies to the first failure.
    #[arg(long)]
    shrink: bool,
    /// Runs the nodes with a known bug, which the checks must find. Needs a build with the feature
    /// `sabotage`.
    #[arg(long, value_name = "NAME", value_parser = parse_bug)]
    bug: Option<Bug>,
    /// Lists the known bugs.
    #[arg(long)]
    bugs: bool,
}

/// Prints a line. Ignores errors, so that a closed reader (`| head`) does not stop a sweep.
macro_rules! say {
    ($($argument:tt)*) => {{
        let _ = writeln!(std::io::stdout().lock(), $($argument)*);
    }};
}

fn parse_seeds(text: &str) -> Result<(u64, u64), String> {
    let wrong =
        |why: &str| format!("invalid range of seeds '{text}': {why}; expected A..B, as in 0..200");
    let (from, to) = text.split_once("..").ok_or_else(|| wrong("'..' is missing"))?;
    let number = |text: &str| {
        text.parse::<u64>()
            .map_err(|_| wrong(&format!("'{text}' is not a number from 0 to {}", u64::MAX)))
    };
    let (from, to) = (number(from)?, number(to)?);
    if from < to { Ok((from, to)) } else { Err(wrong("the range is empty")) }
}

/// Counts the runs of a sweep, and shows its progress on a terminal.
struct Progress {
    started: Instant,
    all: AtomicU64,
    done: AtomicU64,
    failed: AtomicU64,
    is_visible: bool,
    /// When the progress was last shown, counted from the start.
    last_shown: Mutex<Duration>,
}

impl Progress {
    const BAR: u64 = 30;
    const SHOWN_EVERY: Duration = Duration::from_millis(200);

    #[expect(
        clippy::disallowed_methods,
        reason = "the speed of the simulator is measured in real time"
    )]
    fn new(all: u64) -> Self {
        Self {
            started: Instant::now(),
            all: AtomicU64::new(all),
            done: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            is_visible: all > 1 && std::io::stderr().is_terminal(),
            last_shown: Mutex::new(Duration::ZERO),
        }
    }

    fn ended(&self, outcome: &Outcome) {
        let done = self.done.fetch_add(1, Ordering::Relaxed) + 1;
        let failed = u64::from(!outcome.violations.is_empty());
        let failed = self.failed.fetch_add(failed, Ordering::Relaxed) + failed;
        let now = self.started.elapsed();
        let mut last_shown = self.last_shown.lock();
        let all = self.all.load(Ordering::Relaxed);
        if !self.is_visible || (now < *last_shown + Self::SHOWN_EVERY && done < all) {
            return;
        }
        *last_shown = now;
        let full = usize::try_from(done * Self::BAR / all).unwrap_or(0);
        let rest = usize::try_from(Self::BAR).unwrap_or(0) - full;
        let left = now.as_secs_f64() / done as f64 * all.saturating_sub(done) as f64;
        let _ = write!(
            std::io::stderr().lock(),
            "\r[{}{}] {done} of {} seeds, {failed} failed, {left:.0} s left \x1b[K",
            "=".repeat(full),
            " ".repeat(rest),
            all
        );
    }

    /// Notes a seed that is not run.
    fn left_out(&self) {
        self.all.fetch_sub(1, Ordering::Relaxed);
    }

    /// Clears the progress bar, before a line is printed.
    fn clear(&self) {
        if self.is_visible {
            let _ = write!(std::io::stderr().lock(), "\r\x1b[K");
        }
    }
}

fn parse_scene(name: &str) -> Result<Scene, String> {
    let names = || Scene::ALL.map(Scene::name).join(", ");
    Scene::by_name(name).ok_or_else(|| format!("unknown scene '{name}': expected {}", names()))
}

fn parse_bug(name: &str) -> Result<Bug, String> {
    Bug::by_name(name)
        .ok_or_else(|| format!("unknown bug '{name}': `keyward-sim --bugs` lists all known bugs"))
}

/// Selects the known bug of this process.
#[cfg(any(debug_assertions, feature = "sabotage"))]
fn select(bug: Option<Bug>) -> Result<(), String> {
    keyward_env::sabotage::select(bug);
    Ok(())
}

#[cfg(not(any(debug_assertions, feature = "sabotage")))]
fn select(bug: Option<Bug>) -> Result<(), String> {
    match bug {
        None => Ok(()),
        Some(bug) => Err(format!(
            "this build has no known bugs: run cargo run --profile long -p keyward-sim -- --bug {}",
            bug.name()
        )),
    }
}

pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.bugs {
        Bug::ALL.iter().for_each(|bug| say!("{:30}{}", bug.name(), bug.what()));
        return ExitCode::SUCCESS;
    }
    if let Err(why) = select(arguments.bug) {
        eprintln!("error: {why}");
        return ExitCode::from(2);
    }
    let (from, to) = match arguments.seed {
        Some(u64::MAX) => {
            eprintln!("error: seed {} is too large: the largest is {}", u64::MAX, u64::MAX - 1);
            return ExitCode::from(2);
        }
        Some(seed) => (seed, seed + 1),
        None => arguments.seeds,
    };
    let faults = arguments.faults.map(Duration::from_secs);
    let options = Options {
        faults,
        without: arguments.without.unwrap_or_default(),
        regions: arguments.regions,
        access: arguments.access,
        retries: arguments.retries,
        web_identity: arguments.web_identity,
        upgrade: arguments.upgrade,
        founding: arguments.founding,
        splits: arguments.splits,
        restores: arguments.restores,
        backups: arguments.backups,
        histories: arguments.histories,
        scene: arguments.scene,
        limits: Some(Limits::new(faults, arguments.jobs)),
    };
    let single_seed = arguments.seed.is_some();
    let stops_at_failure = arguments.first || arguments.shrink;
    let progress = Progress::new(to - from);
    let next = AtomicU64::new(from);
    let stop = AtomicBool::new(false);
    let sum = Mutex::new(Counters::default());
    let lowest_failed = Mutex::new(None::<u64>);
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= to {
                        return;
                    }
                    if arguments.growing && Plan::new(seed, None).growing.is_none() {
                        progress.left_out();
                        continue;
                    }
                    let outcome = run(seed, &options);
                    progress.ended(&outcome);
                    if single_seed {
                        say!("trace {:016x}", outcome.trace_hash);
                    }
                    if !outcome.violations.is_empty() {
                        progress.clear();
                        report(&outcome, &options, arguments.bug);
                        let mut lowest = lowest_failed.lock();
                        *lowest = Some(lowest.map_or(seed, |other| other.min(seed)));
                        stop.fetch_or(stops_at_failure, Ordering::Relaxed);
                    }
                    sum.lock().add(&outcome.counters);
                }
            });
        }
    });
    progress.clear();
    let sum = sum.into_inner();
    let seconds = progress.started.elapsed().as_secs_f64();
    let simulated = sum.simulated_ms as f64 / 1000.0;
    say!(
        "{} seeds, {} failed; {simulated:.0} simulated seconds in {seconds:.1} s: {:.0} a second\n{sum:?}",
        progress.done.load(Ordering::Relaxed),
        progress.failed.load(Ordering::Relaxed),
        simulated / seconds
    );
    match (lowest_failed.into_inner(), arguments.shrink) {
        (None, false) => ExitCode::SUCCESS,
        (None, true) => {
            eprintln!("error: no seed failed, so there is nothing to shrink");
            ExitCode::from(2)
        }
        (Some(_), false) => ExitCode::FAILURE,
        (Some(seed), true) => {
            report_shrunken(seed, &options, arguments.bug);
            ExitCode::FAILURE
        }
    }
}

/// Returns the command that repeats a run.
pub(crate) fn replay(seed: u64, options: &Options, bug: Option<Bug>) -> String {
    let mut command = match bug {
        None => format!("cargo run --profile long -p keyward-sim -- --seed {seed}"),
        Some(bug) => {
            format!("cargo run --profile long -p keyward-sim -- --bug {} --seed {seed}", bug.name())
        }
    };
    if options.regions {
        command += " --regions";
    }
    if options.access {
        command += " --access";
    }
    if options.retries {
        command += " --retries";
    }
    if options.web_identity {
        command += " --web-identity";
    }
    if options.upgrade {
        command += " --upgrade";
    }
    if options.splits {
        command += " --splits";
    }
    if options.founding {
        command += " --founding";
    }
    if options.restores {
        command += " --restores";
    }
    if options.histories {
        command += " --histories";
    }
    if options.backups {
        command += " --backups";
    }
    if let Some(scene) = options.scene {
        command += &format!(" --scene {}", scene.name());
    }
    if let Some(faults) = options.faults {
        command += &format!(" --faults {}", faults.as_secs());
    }
    if !options.without.0.is_empty() {
        command += &format!(" --without {}", options.without);
    }
    command
}

fn report(outcome: &Outcome, options: &Options, bug: Option<Bug>) {
    say!("seed {} failed. Replay: {}", outcome.seed, replay(outcome.seed, options, bug));
    for violation in &outcome.violations {
        say!("  {violation}");
    }
    // The operator's steps are few, and usually explain the failure.
    if options.restores || options.histories {
        report_faults(outcome);
    }
}

fn report_faults(outcome: &Outcome) {
    for fault in &outcome.faults {
        say!("  {:8.3} s  {:>11}  {}", fault.at.as_secs_f64(), fault.kind.to_string(), fault.what);
    }
}

fn report_shrunken(seed: u64, options: &Options, bug: Option<Bug>) {
    let shows = std::io::stderr().is_terminal();
    let shrunken = shrink(seed, options, |runs, left| {
        if shows {
            let _ = write!(std::io::stderr().lock(), "\r{runs} runs, {left} faults left \x1b[K");
        }
    });
    if shows {
        let _ = write!(std::io::stderr().lock(), "\r\x1b[K");
    }
    let Some(shrunken) = shrunken else {
        say!("seed {seed} did not fail when it was repeated: this is a bug in the simulator");
        return;
    };
    say!("shrunk in {} runs to these faults:", shrunken.runs);
    report_faults(&shrunken.outcome);
    report(&shrunken.outcome, &Options { without: shrunken.without, ..options.clone() }, bug);
}
