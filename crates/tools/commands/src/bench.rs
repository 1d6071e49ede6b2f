//! `keyward bench`: measures a deployment under load.
//!
//! # Files
//! * `options.rs` has the options, and `aws.rs` reads the settings of AWS's protocol.
//! * `caller.rs` opens the connections. `keys.rs` chooses the keys, and `resources.rs` creates and
//!   removes keys and principals.
//! * `replay.rs` and `workload.rs` outline several loads, which `script.rs` prepares.
//! * `progress.rs` and `render.rs` write the output. `compare.rs` compares two reports.

use keyward_load::OfferedRate;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_load::aws::HttpVersion;
use keyward_load::{
    Goal, Heading, Measurement, Mix, Operation, Pace, Plan, Probe, Protocol, Report, Schedule,
    Script, Search, StopSignal, Target, Workload, observe, percentile, prepare, run,
};
use keyward_terminal::output::{Format, errln, outln};
use keyward_terminal::{ConnectArgs, Exit, Failure};

use self::caller::{Caller, open_connections};
pub use self::options::BenchCommand;
use self::options::{BenchSettings, invalid};
use self::progress::TaskProgress;
use self::resources::BenchResources;
use crate::save::Destinations;

mod aws;
mod caller;
mod compare;
mod keys;
mod options;
mod progress;
mod render;
mod replay;
mod resources;
mod script;
mod workload;

pub async fn bench(
    connect: &ConnectArgs,
    format: Format,
    command: BenchCommand,
) -> Result<(), Failure> {
    if let [a, b] = &command.compare[..] {
        return compare::compare(&command, [a, b], format);
    }
    let settings = command.parse_settings(Duration::from_secs(connect.timeout))?;
    let destinations = Destinations::new(
        &command.save,
        &[("html", Report::html), ("json", render::json), ("csv", Report::csv)],
    )?;
    let caller = match command.protocol() {
        Protocol::Grpc => Caller::Grpc(connect.config()?),
        Protocol::Aws(_) => Caller::Aws(aws::config(&command, connect).await?),
    };
    let mut resources = BenchResources::new(&caller)?;
    let mut warnings = caller.check_endpoints().await?;
    let operator = find_operator(&command, connect, &mut warnings).await?;
    let stop = StopSignal::default();
    let terminated = stop_on_signal(stop.clone())?;
    let measured =
        measure(&command, settings, &caller, operator.as_ref(), warnings, &stop, &mut resources)
            .await;
    let cleaned_up = resources.clean_up(operator.as_deref(), command.keep_keys).await;
    let report = match (measured, &cleaned_up) {
        (Ok(report), _) => report,
        (Err(failure), Err(leftover)) => {
            return Err(failure.next(format!("the clean-up failed too: {leftover}")));
        }
        (Err(failure), Ok(())) if terminated.is_stopped() => {
            return Err(failure.with_exit(Exit::Terminated));
        }
        (Err(failure), Ok(())) => return Err(failure),
    };
    match format {
        Format::Json => outln!("{}", render::json(&report)),
        Format::Table => render::table(&report),
    }
    destinations.write(&report)?;
    cleaned_up?;
    if terminated.is_stopped() {
        return Err(Failure::new("stopped by SIGTERM").with_exit(Exit::Terminated));
    }
    match (report.succeeded, report.errors.first()) {
        (0, Some(most)) => Err(Failure::new(format!("no call succeeded: {}", most.reason))),
        (0, None) => Err(Failure::new("no call succeeded")),
        _ => match report.thresholds.iter().find(|it| !it.met) {
            Some(it) => Err(Failure::new(format!("{} is not met: {}", it.required, it.measured))),
            None => Ok(()),
        },
    }
}

/// Stops the load at Ctrl-C or SIGTERM. The result is set if it was SIGTERM.
fn stop_on_signal(stop: StopSignal) -> Result<StopSignal, Failure> {
    let terminated = StopSignal::default();
    let result = terminated.clone();
    keyward_terminal::on_stop_signal(move |exit| {
        if exit == Exit::Terminated {
            terminated.stop();
        }
        errln!("\nstopping: the report covers what was measured so far");
        stop.stop();
    })?;
    Ok(result)
}

/// Returns the client that observes the Region, or adds a warning.
async fn find_operator(
    command: &BenchCommand,
    connect: &ConnectArgs,
    warnings: &mut Vec<String>,
) -> Result<Option<Arc<Client>>, Failure> {
    let lack = "the report has no CPU time of the nodes and no quotas";
    let certificate = "an operator's certificate (--operator-cert, --operator-key)";
    let is_aws = command.protocol() != Protocol::Grpc;
    if is_aws && !command.observes() {
        warnings.push(format!("{lack}: if the server is a Keyward Region, add --observe"));
        return Ok(None);
    }
    let operator = connect.operator()?;
    match observe(&operator).await {
        Ok(_) => Ok(Some(Arc::new(operator))),
        Err(error) if is_aws => Err(Failure::from(error).next(format!(
            "--observe and --principals need the nodes' gRPC ports (--endpoint), and {certificate}"
        ))),
        Err(error) => {
            warnings.push(format!("{lack}, because that needs {certificate}: {error}"));
            Ok(None)
        }
    }
}

async fn measure(
    command: &BenchCommand,
    mut settings: BenchSettings,
    caller: &Caller,
    operator: Option<&Arc<Client>>,
    mut warnings: Vec<String>,
    stop: &StopSignal,
    resources: &mut BenchResources<'_>,
) -> Result<Report, Failure> {
    let outline = settings.outline.take();
    let targets = match &outline {
        Some(outline) => {
            outline
                .prepare(
                    caller,
                    creator(operator, "a replay or a workload")?,
                    command.connections(),
                    resources,
                    stop,
                )
                .await?
        }
        None => vec![prepare_target(command, &settings, caller, operator, stop, resources).await?],
    };
    let date = rfc3339();
    let outlined = outline.as_ref().map(|it| it.describe(resources));
    let load_result = match outline {
        Some(outline) => {
            warnings.extend(outline.warnings);
            run_load(
                &settings,
                &Arc::new(Script::new(targets.clone(), outline.calls)),
                operator,
                stop,
            )
            .await
        }
        None => run_load(&settings, &targets[0], operator, stop).await,
    };
    resources.keys.extend(targets.iter().flat_map(|target| target.created()));
    let (plan, measured, search) = load_result?;
    let heading = Heading {
        title: command.title.clone(),
        date,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        command: render::command_line(),
        protocol: command.protocol(),
        offered_rate: match (&outlined, &plan.pace) {
            (None, Pace::Open { .. })
                if command.search.is_none()
                    && command
                        .rate
                        .as_ref()
                        .is_some_and(|it| it.contains("..") || it.contains(',')) =>
            {
                OfferedRate::Changing
            }
            (None, Pace::Open { .. }) => OfferedRate::Steady,
            _ => OfferedRate::Unset,
        },
        parameters: [
            outlined.unwrap_or_else(|| render::describe_load(command, &plan)),
            render::describe_settings(command, &plan, caller),
            render::describe_algorithms(
                &targets.iter().flat_map(|it| it.keys().all()).cloned().collect(),
            ),
        ]
        .concat(),
        warnings,
        cores: render::cores(),
        machine: render::machine(caller.is_local()),
    };
    let mut report = Report::new(heading, &plan, &measured);
    report.thresholds = settings.thresholds.iter().map(|it| it.check(&report, &measured)).collect();
    if command.protocol().http() == HttpVersion::Http1 {
        render::add_wait_for_connections(
            &mut report,
            command.connections().max(command.principals.unwrap_or(1)),
        );
    }
    if let Some((search, goal)) = search.zip(settings.goal) {
        render::add_search(&mut report, search, &goal);
    }
    Ok(report)
}

/// Returns the operator who creates principals.
fn creator<'a>(operator: Option<&'a Arc<Client>>, what: &str) -> Result<&'a Client, Failure> {
    operator.map(Arc::as_ref).ok_or_else(|| {
        Failure::usage(format!("{what} needs an operator, who creates the principals"))
            .next("pass --operator-cert and --operator-key")
    })
}

/// Prepares the load that the options describe.
async fn prepare_target(
    command: &BenchCommand,
    settings: &BenchSettings,
    caller: &Caller,
    operator: Option<&Arc<Client>>,
    stop: &StopSignal,
    resources: &mut BenchResources<'_>,
) -> Result<Arc<Target>, Failure> {
    let keys = match &command.key_id[..] {
        [] => {
            resources
                .create_keys(
                    &keys::kinds(&settings.mix, command.signing_key_spec, command.mac_key_spec),
                    command.keys,
                    stop,
                )
                .await?
        }
        ids => keys::existing(caller, &resources.own, ids, &settings.mix).await?,
    };
    let callers = match command.principals {
        None => vec![caller.clone()],
        Some(count) => {
            let operator = creator(operator, "--principals")?;
            let account = keys::describe(caller, &resources.own, &keys.all()[0].id).await?.account;
            let changes = settings.mix.operations().any(Operation::changes);
            resources.create_principals(operator, &account, changes, count, stop).await?
        }
    };
    let connections = open_connections(&callers, command.connections(), command.streams)?;
    let connections = connections.iter().map(|it| it.with_context(&settings.context)).collect();
    let mut progress = None;
    let target =
        prepare(connections, keys, settings.mix.clone(), settings.sizes.clone(), |so_far| {
            let start =
                || TaskProgress::count("creating inputs to decrypt or verify", so_far.total);
            progress.get_or_insert_with(start).update(so_far.done);
        });
    let target = target.await.map_err(|error| caller.failure(error))?;
    drop(progress);
    try_each_operation(caller, &target, &settings.mix).await?;
    Ok(target)
}

/// Calls each operation once, so that a permanent rejection is reported before the load, and not a
/// million times.
async fn try_each_operation(
    caller: &Caller,
    target: &Arc<Target>,
    mix: &Mix,
) -> Result<(), Failure> {
    for operation in mix.operations().filter(|operation| *operation != Operation::CreateKey) {
        let mut error = match target.try_once(operation).await {
            Err(error) if error.throttle.is_none() => error,
            _ => continue,
        };
        let outcome = if error.code.is_some() { "is rejected" } else { "fails" };
        error.error.message = format!("{} {outcome}: {}", operation.aws_name(), error.message);
        return Err(caller.failure(error));
    }
    Ok(())
}

/// Runs the load, or one load for each rate of a search. Returns the plan and the measurements to
/// report, and the search.
async fn run_load(
    settings: &BenchSettings,
    target: &Arc<impl Workload>,
    operator: Option<&Arc<Client>>,
    stop: &StopSignal,
) -> Result<(Plan, Measurement, Option<Search>), Failure> {
    let Some(goal) = &settings.goal else {
        let mut progress = TaskProgress::load(settings.plan.duration(), None);
        let on_second = |second: &_| progress.show_second(second);
        let measured =
            run(Arc::clone(target), &settings.plan, operator.cloned(), stop.clone(), on_second)
                .await
                .map_err(invalid)?;
        return Ok((settings.plan.clone(), measured, None));
    };
    let mut search = Search::from(settings.start_rate);
    let mut best: Option<(Plan, Measurement)> = None;
    let mut last = None;
    while let Some(rate) = search.next_rate().filter(|_| !stop.is_stopped()) {
        let mut plan = settings.plan.clone();
        if let Pace::Open { schedule, .. } = &mut plan.pace {
            *schedule = Schedule::steady(rate, schedule.duration());
        }
        let mut progress = TaskProgress::load(plan.duration(), Some(rate));
        let on_second = |second: &_| progress.show_second(second);
        let measured = run(Arc::clone(target), &plan, operator.cloned(), stop.clone(), on_second)
            .await
            .map_err(invalid)?;
        drop(progress);
        if measured.stopped_early {
            last = last.or(Some((plan, measured)));
            break;
        }
        let probe = evaluate(rate, &plan, &measured, goal);
        render::print_attempt(&probe);
        let higher = best.as_ref().is_none_or(|(plan, _)| plan_rate(plan) < rate);
        let met_goal = probe.passed;
        search.record(probe);
        if met_goal && higher {
            best = Some((plan, measured));
        } else {
            last = Some((plan, measured));
        }
    }
    let (plan, measured) = best
        .or(last)
        .ok_or_else(|| Failure::new("the search was stopped before its first attempt ended"))?;
    Ok((plan, measured, Some(search)))
}

fn plan_rate(plan: &Plan) -> f64 {
    match &plan.pace {
        Pace::Open { schedule, .. } => {
            schedule.expected_calls() / schedule.duration().as_secs_f64()
        }
        Pace::Closed { .. } => 0.0,
    }
}

fn evaluate(rate: f64, plan: &Plan, measured: &Measurement, goal: &Goal) -> Probe {
    let heading = Heading { cores: render::cores(), ..Heading::default() };
    let report = Report::new(heading, plan, measured);
    let bad = report.throttled + report.rejected + report.failed + report.dropped;
    let mut probe = Probe {
        rate,
        // Arrivals are random, so the number of scheduled calls differs a little from the rate.
        goodput: rate * report.succeeded as f64 / report.scheduled.max(1) as f64,
        latency_ms: percentile(measured, goal.quantile),
        bad_per_mille: 1000.0 * bad as f64 / report.scheduled.max(1) as f64,
        client_is_limit: report.client.is_bottleneck && !report.is_complete,
        passed: false,
    };
    probe.evaluate(goal);
    // Latencies include the client's delays, so these matter only if the goal is missed.
    probe.client_is_limit = report.client.is_bottleneck && !probe.passed;
    probe
}

/// Returns the current time as RFC 3339.
fn rfc3339() -> String {
    let now_ms = RealEnv.wall_now_ms();
    let at = prost_types::Timestamp { seconds: now_ms / 1000, nanos: 0 };
    keyward_terminal::output::date(Some(&at))
}
