//! The text output of a bench, and the descriptions of its options and its machine.

use std::collections::BTreeSet;

use keyward_load::aws::HttpVersion;
use keyward_load::{Goal, Keys, Latency, Operation, Pace, Plan, Probe, Report, Search};
use keyward_terminal::output::{errln, outln};
use keyward_terminal::shell_word;

use super::BenchCommand;
use super::caller::Caller;

/// Returns the number of processors that this process may use.
pub fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Returns the report as JSON.
pub fn json(report: &Report) -> String {
    let json = serde_json::to_value(report).unwrap_or_default();
    serde_json::to_string_pretty(&json).unwrap_or_default()
}

/// Returns the command line of this process, quoted for a shell.
pub fn command_line() -> String {
    let arguments = std::env::args().skip(1).map(shell_word);
    ["keyward".to_owned()].into_iter().chain(arguments).collect::<Vec<_>>().join(" ")
}

fn time(time: std::time::Duration) -> String {
    format!("{} s", time.as_secs_f64())
}

/// Describes the options that shape the load.
pub fn describe_load(command: &BenchCommand, plan: &Plan) -> Vec<(String, String)> {
    let pace = match &plan.pace {
        Pace::Open { schedule, spacing, .. } => {
            let rate = command.rate.clone().filter(|_| command.search.is_none());
            let mean = schedule.expected_calls() / schedule.duration().as_secs_f64();
            let rate = rate.unwrap_or_else(|| format!("{mean:.0}"));
            format!("open loop, {rate} calls per second, {spacing:?} arrivals").to_lowercase()
        }
        Pace::Closed { in_flight, .. } => {
            format!("closed loop, {in_flight} callers, each waiting for its response")
        }
    };
    let keys = match command.key_id.len() {
        0 => format!("{}, created for this bench", command.keys),
        _ => command.key_id.join(", "),
    };
    let principals = command.principals.map_or("one".to_owned(), |count| count.to_string());
    [
        ("Pace", pace),
        ("Duration", time(plan.duration())),
        ("Warm-up", time(plan.warm_up)),
        ("Operations", command.mix.clone()),
        ("Plaintext size in bytes", command.size.clone()),
        ("Keys", keys),
        ("Principals", principals),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into()
}

/// Describes how the calls are sent.
pub fn describe_settings(
    command: &BenchCommand,
    plan: &Plan,
    caller: &Caller,
) -> Vec<(String, String)> {
    let count = command.connections();
    let connections = match command.protocol().http() {
        HttpVersion::Http1 => format!("as needed, up to {count}"),
        HttpVersion::Http2 if command.streams => {
            format!("{count}, all calls of each on one stream")
        }
        HttpVersion::Http2 => count.to_string(),
    };
    let mut settings = vec![
        ("Connections", connections),
        ("Endpoints", caller.endpoints().join(", ")),
        ("Seed", plan.seed.to_string()),
        ("Timeout", time(plan.timeout)),
    ];
    if let Pace::Open { in_flight_max, .. } = &plan.pace {
        settings.push(("Most calls in flight", in_flight_max.to_string()));
    }
    match caller {
        Caller::Grpc(_) => settings.push(("Protocol", "gRPC".to_owned())),
        Caller::Aws(config) => {
            let is_session = config.credentials.is_session() && command.principals.is_none();
            let signer = if is_session { "a session" } else { "an access key" };
            settings.push(("Protocol", format!("AWS JSON over HTTP/{}", config.http.name())));
            settings.push(("Signed", format!("with {signer}, for {}", config.region)));
        }
    }
    settings.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Describes the keys for signatures and MACs, on which the cost of those calls depends.
pub fn describe_algorithms(keys: &Keys) -> Vec<(String, String)> {
    let describe = |(name, operation): (&str, Operation)| {
        let kinds: BTreeSet<_> =
            keys.of(operation).iter().map(|key| (key.spec.name(), key.algorithm())).collect();
        let kinds: Vec<_> =
            kinds.iter().map(|(spec, algorithm)| format!("{spec} with {algorithm}")).collect();
        (!kinds.is_empty()).then(|| (name.to_owned(), kinds.join(", ")))
    };
    let all = [("Signatures", Operation::Sign), ("MACs", Operation::GenerateMac)];
    all.into_iter().filter_map(describe).collect()
}

/// Describes the machine of the client, without which the figures mean nothing.
pub fn machine(with_nodes: bool) -> String {
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let (processors, memory) = (read("/proc/cpuinfo"), read("/proc/meminfo"));
    let value = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let model =
        value(&processors, "model name").unwrap_or_else(|| std::env::consts::ARCH.to_owned());
    let memory = value(&memory, "MemTotal").and_then(|text| {
        let kib: u64 = text.split_whitespace().next()?.parse().ok()?;
        Some(format!(", {:.0} GB", kib as f64 / 1e6))
    });
    let system = read("/proc/sys/kernel/osrelease");
    format!(
        "{} x {model}{}, Linux {}{}",
        cores(),
        memory.unwrap_or_default(),
        system.trim(),
        if with_nodes { "; the nodes run on the same machine" } else { "" }
    )
}

/// Prints the result of one attempt of a search.
pub fn print_attempt(probe: &Probe) {
    let latency = probe.latency_ms.map_or("no response".to_owned(), |ms| format!("{ms:.2} ms"));
    errln!("{:>8.0}/s  {latency:>10}  {}", probe.rate, probe.verdict());
}

/// Warns if calls have waited for one of the `connections` of HTTP/1.1.
pub fn add_wait_for_connections(report: &mut Report, connections: usize) {
    let most = report.intervals.iter().map(|second| second.in_flight).max().unwrap_or(0);
    if most > connections {
        report.warnings.push(format!(
            "up to {most} calls were in flight, with --connections {connections}: the latencies \
             include the wait for a connection"
        ));
    }
}

/// Adds the result of a search to the report.
pub fn add_search(report: &mut Report, search: Search, goal: &Goal) {
    let percentile = goal.quantile * 100.0;
    let goal = format!("p{percentile} within {:?}", goal.within);
    report.parameters.push(("Goal of the search".to_owned(), goal.clone()));
    let found = search.best().map(|best| best.rate);
    report.warnings.insert(
        0,
        match (found, search.client_is_limit()) {
            (Some(rate), false) => format!(
                "the highest rate with {goal} is {rate:.0} calls per second; all figures are \
                 for this rate"
            ),
            (Some(rate), true) => format!(
                "{goal} is met at {rate:.0} calls per second; above that, the client is the limit, \
                 not the Region. All figures are for this rate"
            ),
            (None, _) => format!("no attempt met {goal}; the figures are for the last one"),
        },
    );
    report.probes = search.probes;
}

fn figures(latency: &Latency) -> String {
    format!(
        "p50 {:.2} ms  p90 {:.2}  p99 {:.2}  p99.9 {:.2}  max {:.2}",
        latency.p50_ms, latency.p90_ms, latency.p99_ms, latency.p999_ms, latency.max_ms
    )
}

/// Prints the report as text.
pub fn table(report: &Report) {
    outln!(
        "Succeeded     {} calls: {:.0} per second, of {:.0} offered, for {:.1} s",
        report.succeeded,
        report.goodput_per_second,
        report.offered_per_second,
        report.seconds
    );
    if let Some(latency) = &report.latency {
        outln!("Latency       {}", figures(latency));
    }
    for one in report.operations.iter().filter(|_| report.operations.len() > 1) {
        let latency = one.latency.as_ref().map(figures).unwrap_or_default();
        outln!("  {:<34}  {} of {}  {latency}", one.operation, one.succeeded, one.calls);
    }
    for one in &report.errors {
        outln!("{:<12}  {} calls: {}", one.outcome, one.calls, one.reason);
    }
    outln!("Protocol      {} over HTTP/{}", report.protocol, report.http_version);
    let client = &report.client;
    outln!(
        "Client CPU    {:.1} us per call, {:.2} of {} processors",
        client.cpu_us_per_call,
        client.cores,
        client.cores_available
    );
    outln!("Client        {}", client.machine);
    if let Some(server) = &report.server {
        let cores: f64 = server.nodes.iter().filter_map(|node| node.cores).sum();
        let nodes = server.nodes.len();
        match server.cpu_us_per_call {
            Some(cpu) => {
                outln!(
                    "Server CPU    {cpu:.1} us per call, {cores:.2} processors on {nodes} node(s)"
                )
            }
            None => outln!("Server CPU    unknown"),
        }
    }
    for quota in &report.quotas {
        outln!(
            "Quota         {}, {} {} per {}: {} requested and {} admitted in {:.1} s, at most {} \
             allowed: {}",
            quota.holder,
            quota.covers,
            quota.limit,
            quota.window,
            quota.requested,
            quota.admitted,
            quota.seconds,
            quota.allowed,
            quota.result()
        );
    }
    for probe in &report.probes {
        let latency = probe.latency_ms.map_or("-".to_owned(), |ms| format!("{ms:.2} ms"));
        outln!("Attempt       {:.0}/s: {latency}, {}", probe.rate, probe.verdict());
    }
    for warning in &report.warnings {
        outln!("Note          {warning}");
    }
    for (_, verdict) in report.verdicts() {
        outln!("Verdict       {verdict}");
    }
}
