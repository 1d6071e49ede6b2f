//! The report of a load, for programs and people.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use serde::Serialize;

use crate::connection::Protocol;
use crate::quota_check::{QuotaCheck, check_quotas, is_too_brief, limiter_held};
use crate::run::{Measurement, Pace, Plan};
use crate::search::Probe;
use crate::stats::{
    Counts, IntervalStats, LatencyHistogram, OperationStats, StatsByOperation, new_histogram,
};
use crate::threshold::ThresholdCheck;
use crate::watch::Observation;

/// If the 99th percentile of the start delays is over this, the client can be the bottleneck.
const START_DELAY_MAX_MS: f64 = 5.0;
/// If the client starts less than this fraction of the scheduled calls, it is the bottleneck.
const STARTED_MIN: f64 = 0.99;
/// If the client uses more than this fraction of its machine's processors, it is the bottleneck.
const CPU_USAGE_MAX: f64 = 0.95;
/// The fraction of the latency, and of the processors, up to which start delays are ignored.
const NEGLIGIBLE: f64 = 0.1;

/// Percentiles of a latency, in milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "percentiles")]
pub struct Latency {
    pub mean_ms: f64,
    pub p50_ms: f64,
    pub p90_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub max_ms: f64,
}

/// Returns a percentile in milliseconds.
pub(crate) fn ms(times: &LatencyHistogram, quantile: f64) -> f64 {
    times.value_at_quantile(quantile) as f64 / 1000.0
}

impl Latency {
    fn of(times: &LatencyHistogram) -> Option<Self> {
        (!times.is_empty()).then(|| Self {
            mean_ms: times.mean() / 1000.0,
            p50_ms: ms(times, 0.5),
            p90_ms: ms(times, 0.9),
            p99_ms: ms(times, 0.99),
            p999_ms: ms(times, 0.999),
            max_ms: times.max() as f64 / 1000.0,
        })
    }
}

/// The number of calls that failed for one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ErrorCount {
    /// `Throttled`, `Rejected` or `Failed`.
    pub outcome: &'static str,
    /// The quota and its holder, the error name of AWS KMS, or a description.
    pub reason: String,
    /// The number of calls.
    pub calls: u64,
}

/// The calls of one operation.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "counts and percentiles")]
pub struct OperationReport {
    pub operation: &'static str,
    pub calls: u64,
    pub succeeded: u64,
    pub throttled: u64,
    pub rejected: u64,
    pub failed: u64,
    /// The latency of successful calls.
    pub latency: Option<Latency>,
    /// The latency of throttled calls.
    pub throttled_latency: Option<Latency>,
}

/// The calls in one interval of about a second.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "rates a second, and percentiles")]
pub struct IntervalReport {
    /// The end of the interval, in seconds from the first counted call.
    pub second: f64,
    pub offered: f64,
    pub succeeded: f64,
    pub throttled: f64,
    pub rejected: f64,
    pub failed: f64,
    pub in_flight: usize,
    pub latency: Option<Latency>,
    /// The number of processors that all nodes used together. None without an operator's
    /// certificate.
    pub server_cores: Option<f64>,
}

/// The resource usage of one node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct NodeUsage {
    pub node: u64,
    pub address: String,
    pub version: String,
    pub leader: bool,
    /// CPU time (user and system) during the load. None if the node was unreachable or restarted.
    pub cpu_seconds: Option<f64>,
    /// The number of processors used, on average.
    pub cores: Option<f64>,
    pub memory_mb: u64,
    pub memory_grew_mb: i64,
}

/// The resource usage of the Region's nodes.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServerUsage {
    /// The Region's name.
    pub region: String,
    /// The number of the Region's keys.
    pub keys: u64,
    /// The CPU time of all nodes, divided by the number of completed calls. None if a node was
    /// unreachable or restarted.
    pub cpu_us_per_call: Option<f64>,
    /// The usage of each node.
    pub nodes: Vec<NodeUsage>,
}

/// The resource usage of the client.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ClientUsage {
    /// The CPU time (user and system), divided by the number of completed calls.
    pub cpu_us_per_call: f64,
    /// The number of processors used, on average.
    pub cores: f64,
    /// The number of processors of the machine.
    pub cores_available: usize,
    /// The hardware and the operating system.
    pub machine: String,
    /// The median delay between the scheduled and the actual start of a call.
    pub late_p50_ms: f64,
    /// The 99th percentile of the delay between the scheduled and the actual start of a call.
    pub late_p99_ms: f64,
    /// Whether the client was the bottleneck. The results then describe the client, not the Region.
    pub is_bottleneck: bool,
}

/// All results of a load.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
#[expect(missing_docs, reason = "named by what they are")]
pub struct Report {
    pub title: String,
    /// When the load began, in the format of RFC 3339.
    pub date: String,
    pub version: String,
    /// `grpc` or `aws`.
    pub protocol: &'static str,
    /// `1.1` or `2`.
    pub http_version: &'static str,
    /// The command that repeats the load.
    pub command: String,
    /// Whether `--rate` has set the pace, and how.
    pub offered_rate: OfferedRate,
    /// The parameters of the load: name and value.
    pub parameters: Vec<(String, String)>,
    /// The duration of the load without the warm-up.
    pub seconds: f64,
    /// The number of calls whose turn came: `offered` plus `dropped`.
    pub scheduled: u64,
    /// The number of calls that started.
    pub offered: u64,
    /// The number of calls that did not start because too many were in flight.
    pub dropped: u64,
    pub succeeded: u64,
    pub throttled: u64,
    pub rejected: u64,
    pub failed: u64,
    /// Started calls a second.
    pub offered_per_second: f64,
    /// Successful calls a second, without a backlog that ended after the load.
    pub goodput_per_second: f64,
    /// The latency of successful calls, from their scheduled start.
    pub latency: Option<Latency>,
    /// The latency of successful calls at many percentiles: the fraction of the calls, and
    /// milliseconds.
    pub percentiles: Vec<(f64, f64)>,
    pub operations: Vec<OperationReport>,
    pub errors: Vec<ErrorCount>,
    pub quotas: Vec<QuotaCheck>,
    /// Whether the load ran to its end, and the client started its calls.
    pub is_complete: bool,
    /// Whether every call succeeded. None if all did, but the load is not complete.
    pub load_fits: Option<bool>,
    /// Whether each quota admitted what it should. None if that was not observed.
    pub limiter_held: Option<bool>,
    pub thresholds: Vec<ThresholdCheck>,
    pub client: ClientUsage,
    pub server: Option<ServerUsage>,
    pub probes: Vec<Probe>,
    /// Circumstances that affect the meaning of the results.
    pub warnings: Vec<String>,
    pub intervals: Vec<IntervalReport>,
}

/// The rate at which an open loop starts its calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, serde::Deserialize)]
pub enum OfferedRate {
    /// The loop is closed, or a workload or a replay sets the pace.
    #[default]
    Unset,
    /// One rate.
    Steady,
    /// Ramps or stages.
    Changing,
}

/// The part of a report that was not measured.
#[derive(Clone, Debug, Default)]
pub struct Heading {
    /// The title.
    pub title: String,
    /// When the load began, in the format of RFC 3339.
    pub date: String,
    /// The version of the client.
    pub version: String,
    /// The protocol of the calls.
    pub protocol: Protocol,
    /// The command that repeats the load.
    pub command: String,
    /// Whether `--rate` has set the pace, and how.
    pub offered_rate: OfferedRate,
    /// The parameters of the load: name and value.
    pub parameters: Vec<(String, String)>,
    /// Warnings from before the load.
    pub warnings: Vec<String>,
    /// The number of the client's processors.
    pub cores: usize,
    /// The hardware and the operating system of the client.
    pub machine: String,
}

impl Report {
    /// Returns the report of a measurement.
    #[must_use]
    pub fn new(heading: Heading, plan: &Plan, measured: &Measurement) -> Self {
        let mut sum = OperationStats::default();
        measured.by_operation.values().for_each(|calls| sum.add(calls));
        let completed = sum.counts.all().max(1) as f64;
        let seconds = measured.duration.as_secs_f64().max(1e-3);
        let cpu = measured.client_cpu.as_secs_f64();
        let delay = |quantile| match measured.start_delays.is_empty() {
            true => 0.0,
            false => ms(&measured.start_delays, quantile),
        };
        let cores = cpu / seconds;
        let client = ClientUsage {
            cpu_us_per_call: cpu * 1e6 / completed,
            cores,
            cores_available: heading.cores,
            machine: heading.machine,
            late_p50_ms: delay(0.5),
            late_p99_ms: delay(0.99),
            is_bottleneck: client_is_limit(
                plan,
                measured,
                delay(0.99),
                cores / heading.cores.max(1) as f64,
            ),
        };
        let server = server_usage(&measured.observations, completed);
        let quotas = check_quotas(&measured.observations, measured.began);
        let is_complete =
            !measured.stopped_early && measured.offered > 0 && !is_too_few(plan, measured.offered);
        let mut report = Self {
            title: heading.title,
            date: heading.date,
            version: heading.version,
            protocol: heading.protocol.name(),
            http_version: heading.protocol.http().name(),
            command: heading.command,
            offered_rate: heading.offered_rate,
            parameters: heading.parameters,
            seconds,
            scheduled: measured.scheduled,
            offered: measured.offered,
            dropped: measured.dropped,
            succeeded: sum.counts.succeeded,
            throttled: sum.counts.all_throttled(),
            rejected: sum.counts.all_rejected(),
            failed: sum.counts.all_failed(),
            offered_per_second: measured.offered as f64 / seconds,
            goodput_per_second: sum.counts.succeeded.saturating_sub(measured.backlog) as f64
                / seconds,
            latency: Latency::of(&sum.succeeded),
            percentiles: percentiles(&sum.succeeded),
            operations: operations(&measured.by_operation),
            errors: error_counts(&sum.counts),
            is_complete,
            load_fits: Some(sum.counts.succeeded >= measured.scheduled)
                .filter(|fits| !fits || is_complete),
            limiter_held: limiter_held(&quotas),
            quotas,
            thresholds: Vec::new(),
            client,
            server,
            probes: Vec::new(),
            warnings: heading.warnings,
            intervals: intervals(measured),
        };
        report.warnings.extend(report.new_warnings(plan, measured));
        report
    }

    /// Returns the verdicts on the load, the limiter and each threshold: whether it is good, and its words.
    #[must_use]
    pub fn verdicts(&self) -> Vec<(bool, String)> {
        let load = match self.load_fits {
            Some(true) => "the load fits: every call succeeded".to_owned(),
            Some(false) => format!(
                "the load does NOT fit: of {} calls, {} were throttled, and {} more did not succeed",
                self.scheduled,
                self.throttled,
                self.scheduled.saturating_sub(self.succeeded + self.throttled)
            ),
            None => "the load was not made in full, so it may not fit".to_owned(),
        };
        let limiter = self.limiter_held.map(|held| {
            (held, format!("the limiter {}", if held { "held" } else { "did NOT hold" }))
        });
        let thresholds = self.thresholds.iter().map(|it| {
            (
                it.met,
                format!(
                    "{} is {}: {}",
                    it.required,
                    if it.met { "met" } else { "NOT met" },
                    it.measured
                ),
            )
        });
        [(self.load_fits == Some(true), load)]
            .into_iter()
            .chain(limiter)
            .chain(thresholds)
            .collect()
    }

    /// Returns warnings about the measurement.
    fn new_warnings(&self, plan: &Plan, measured: &Measurement) -> Vec<String> {
        let mut warnings = Vec::new();
        if measured.stopped_early {
            warnings.push(format!("the load was stopped early, after {:.1} s", self.seconds));
        }
        if self.client.is_bottleneck {
            warnings.push(format!(
                "the client is the bottleneck: it started {} of {} calls, with a delay of {:.1} ms at the 99th percentile, and used {:.2} of {} processors. Latencies include delays of the client. Stop other programs on this machine, lower the rate, or use more machines",
                self.offered,
                self.scheduled,
                self.client.late_p99_ms,
                self.client.cores,
                self.client.cores_available
            ));
        }
        if let (Pace::Open { in_flight_max, .. }, 1..) = (&plan.pace, self.dropped) {
            warnings.push(format!(
                "{} calls did not start because {in_flight_max} were in flight (--in-flight-max): the actual load was lower than requested",
                self.dropped
            ));
        }
        if measured.backlog * 10 > self.succeeded {
            warnings.push(format!(
                "{} calls succeeded only after the load, because they piled up or took longer than --warm-up: they count in the latencies and in the last second, but not in the rate",
                measured.backlog
            ));
        }
        if self.succeeded == 0 {
            warnings.push("no call succeeded: there is no latency and no goodput".to_owned());
        } else if self.succeeded * 2 < self.offered {
            warnings
                .push("most calls did not succeed: the latencies are of those that did".to_owned());
        }
        let completed = self.succeeded + self.throttled + self.rejected + self.failed;
        if completed < self.offered {
            warnings.push(format!(
                "{} calls were still in flight when the report was created",
                self.offered - completed
            ));
        }
        if let (Pace::Closed { .. }, true) = (
            &plan.pace,
            measured.by_operation.values().any(|calls| !calls.counts.failed.is_empty()),
        ) {
            warnings.push("in a closed loop, callers make fewer calls while the Region does not respond, so the latencies omit that time: use an open loop (--rate) to include it".to_owned());
        }
        if let Some(server) = &self.server
            && server.cpu_us_per_call.is_none()
        {
            let cause = match is_continuous(&measured.observations) {
                true => "the load was too brief",
                false => "a node was unreachable or restarted",
            };
            warnings.push(format!("{cause}: the CPU usage of the nodes is unknown"));
        }
        if is_too_brief(&measured.observations) {
            warnings.push("the report has no quotas, because the Region was observed for less than 2 s: raise --duration".to_owned());
        }
        warnings
    }

    /// Returns the report as CSV, with a line for each second.
    #[must_use]
    pub fn csv(&self) -> String {
        let mut text = "second,offered_per_s,succeeded_per_s,throttled_per_s,rejected_per_s,failed_per_s,in_flight,p50_ms,p90_ms,p99_ms,p999_ms,max_ms,server_cores\n".to_owned();
        let format =
            |value: Option<f64>| value.map(|value| format!("{value:.3}")).unwrap_or_default();
        for interval in &self.intervals {
            let at = |which: fn(&Latency) -> f64| format(interval.latency.as_ref().map(which));
            let _ = writeln!(
                text,
                "{:.3},{:.1},{:.1},{:.1},{:.1},{:.1},{},{},{},{},{},{},{}",
                interval.second,
                interval.offered,
                interval.succeeded,
                interval.throttled,
                interval.rejected,
                interval.failed,
                interval.in_flight,
                at(|l| l.p50_ms),
                at(|l| l.p90_ms),
                at(|l| l.p99_ms),
                at(|l| l.p999_ms),
                at(|l| l.max_ms),
                format(interval.server_cores),
            );
        }
        text
    }

    /// Returns the report as an HTML page.
    #[must_use]
    pub fn html(&self) -> String {
        crate::page::page(self)
    }
}

/// The number of calls is random, so this allows a shortfall of four standard deviations.
fn is_too_few(plan: &Plan, calls: u64) -> bool {
    let Pace::Open { schedule, .. } = &plan.pace else { return false };
    let expected = schedule.expected_calls();
    (calls as f64) < STARTED_MIN * expected - 4.0 * expected.sqrt()
}

/// Returns whether the client was the bottleneck.
fn client_is_limit(plan: &Plan, measured: &Measurement, delay_p99_ms: f64, cpu_usage: f64) -> bool {
    let Pace::Open { .. } = &plan.pace else { return false };
    let too_few = !measured.stopped_early && is_too_few(plan, measured.scheduled);
    // Without a successful call, there is no latency that delays could distort.
    let latency_p99_ms = percentile(measured, 0.99).unwrap_or(f64::INFINITY);
    delays_matter(delay_p99_ms, latency_p99_ms, cpu_usage) || cpu_usage > CPU_USAGE_MAX || too_few
}

/// Returns whether start delays make the client the bottleneck. A busy machine delays even a nearly
/// idle client, which does not matter if the server's latency is much higher.
fn delays_matter(delay_ms: f64, latency_ms: f64, cpu_usage: f64) -> bool {
    delay_ms > START_DELAY_MAX_MS && (delay_ms > NEGLIGIBLE * latency_ms || cpu_usage > NEGLIGIBLE)
}

/// Returns a percentile of the latency of all successful calls, in milliseconds.
#[must_use]
pub fn percentile(measured: &Measurement, quantile: f64) -> Option<f64> {
    let mut all = new_histogram();
    for calls in measured.by_operation.values() {
        all.add(&calls.succeeded).expect("equal bounds");
    }
    (!all.is_empty()).then(|| ms(&all, quantile))
}

fn percentiles(times: &LatencyHistogram) -> Vec<(f64, f64)> {
    if times.is_empty() {
        return Vec::new();
    }
    let mut fractions: Vec<f64> = (0..20).map(|step| f64::from(step) * 0.05).collect();
    let mut rest = 0.05;
    // The last step is the fraction of a single call.
    while rest > 1.0 / times.len() as f64 && rest > 1e-6 {
        rest *= 0.7;
        fractions.push(1.0 - rest);
    }
    fractions.into_iter().map(|fraction| (fraction, ms(times, fraction))).collect()
}

fn operations(stats: &StatsByOperation) -> Vec<OperationReport> {
    let report = |(operation, calls): (&crate::mix::Operation, &OperationStats)| OperationReport {
        operation: operation.aws_name(),
        calls: calls.counts.all(),
        succeeded: calls.counts.succeeded,
        throttled: calls.counts.all_throttled(),
        rejected: calls.counts.all_rejected(),
        failed: calls.counts.all_failed(),
        latency: Latency::of(&calls.succeeded),
        throttled_latency: Latency::of(&calls.throttled),
    };
    stats.iter().map(report).collect()
}

fn error_counts(counts: &Counts) -> Vec<ErrorCount> {
    let throttled = counts.throttled.iter().map(|((quota, scope), calls)| ErrorCount {
        outcome: "Throttled",
        reason: format!("{quota}, {scope}"),
        calls: *calls,
    });
    let by_reason = |outcome, reasons: &BTreeMap<String, u64>| -> Vec<ErrorCount> {
        let count = |(reason, calls): (&String, &u64)| ErrorCount {
            outcome,
            reason: reason.clone(),
            calls: *calls,
        };
        reasons.iter().map(count).collect()
    };
    let mut all: Vec<_> = throttled.collect();
    all.extend(by_reason("Rejected", &counts.rejected));
    all.extend(by_reason("Failed", &counts.failed));
    all.sort_by_key(|count| std::cmp::Reverse(count.calls));
    all
}

fn intervals(measured: &Measurement) -> Vec<IntervalReport> {
    let cores = cores(&measured.observations, measured.began);
    let nearest = |second: f64| {
        let close = cores.iter().filter(|(at, _)| (at - second).abs() <= 1.0);
        close.min_by(|one, other| (one.0 - second).abs().total_cmp(&(other.0 - second).abs()))
    };
    let report = |interval: &IntervalStats| {
        let end = (interval.at + interval.duration).as_secs_f64();
        IntervalReport {
            second: end,
            offered: interval.rate(interval.offered),
            succeeded: interval.rate(interval.counts.succeeded),
            throttled: interval.rate(interval.counts.all_throttled()),
            rejected: interval.rate(interval.counts.all_rejected()),
            failed: interval.rate(interval.counts.all_failed()),
            in_flight: interval.in_flight,
            latency: Latency::of(&interval.succeeded),
            server_cores: nearest(end).map(|(_, cores)| *cores),
        }
    };
    measured.intervals.iter().map(report).collect()
}

/// Returns the number of processors that all nodes used together, for each observation.
fn cores(observations: &[Observation], began: Duration) -> Vec<(f64, f64)> {
    let pairs = observations.windows(2).filter_map(|pair| {
        let elapsed = pair[1].at.saturating_sub(pair[0].at).as_secs_f64();
        let used = cpu_between(&pair[0], &pair[1])?;
        let at = pair[1].at.saturating_sub(began).as_secs_f64();
        (elapsed > 0.1).then_some((at, used.iter().map(|(_, cpu)| cpu).sum::<f64>() / elapsed))
    });
    pairs.collect()
}

/// Returns the CPU time in seconds that each node used between two observations. Returns None if a
/// node was unreachable or restarted.
fn cpu_between(before: &Observation, after: &Observation) -> Option<Vec<(u64, f64)>> {
    let used_by = |node: &keyward_proto::v1::NodeStatus| {
        let earlier = before.nodes.iter().find(|earlier| earlier.node_id == node.node_id)?;
        let reachable = node.reachable && earlier.reachable;
        let used = node.cpu_microseconds.checked_sub(earlier.cpu_microseconds);
        let used = used.filter(|_| reachable)?;
        Some((node.node_id, used as f64 / 1e6))
    };
    after.nodes.iter().map(used_by).collect()
}

/// Returns whether no node was unreachable or restarted.
fn is_continuous(observations: &[Observation]) -> bool {
    observations.windows(2).all(|pair| cpu_between(&pair[0], &pair[1]).is_some())
}

fn server_usage(observations: &[Observation], completed: f64) -> Option<ServerUsage> {
    let (first, last) = (observations.first()?, observations.last()?);
    let elapsed = last.at.saturating_sub(first.at).as_secs_f64();
    let used = cpu_between(first, last).filter(|_| is_continuous(observations) && elapsed > 0.5);
    let mb = |bytes: u64| (bytes >> 20).cast_signed();
    let nodes = last.nodes.iter().map(|node| {
        let earlier = first.nodes.iter().find(|earlier| earlier.node_id == node.node_id);
        let cpu = used.as_ref().and_then(|used| used.iter().find(|(id, _)| *id == node.node_id));
        NodeUsage {
            node: node.node_id,
            address: node.address.clone(),
            version: node.version.clone(),
            leader: node.leader,
            cpu_seconds: cpu.map(|(_, cpu)| *cpu),
            cores: cpu.map(|(_, cpu)| cpu / elapsed),
            memory_mb: node.resident_bytes >> 20,
            memory_grew_mb: earlier
                .map_or(0, |earlier| mb(node.resident_bytes) - mb(earlier.resident_bytes)),
        }
    });
    let all: Option<f64> = used.as_ref().map(|used| used.iter().map(|(_, cpu)| cpu).sum());
    Some(ServerUsage {
        region: last.region.clone(),
        keys: last.keys,
        cpu_us_per_call: all.map(|cpu| cpu * 1e6 / completed),
        nodes: nodes.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::delays_matter;

    #[test]
    fn an_idle_client_is_not_blamed_for_a_slow_server() {
        assert!(!delays_matter(8.0, 900.0, 0.02));
        assert!(delays_matter(8.0, 12.0, 0.02) && delays_matter(8.0, 900.0, 0.5));
        assert!(!delays_matter(4.0, 5.0, 0.5));
    }
}
