//! Measures the CPU time of a record, and the time to verify a million records. Fails if that
//! takes more than 10 s. Needs 1.5 GB in the directory of its argument (default: `target`). Run with
//! `cargo run --release -p keyward-audit --example record_cost`.

#[path = "../../../../benches/figures/report.rs"]
mod report;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_api::Operation;
use keyward_audit::{
    Actor, ClientDetails, CommittedHeads, RealFiles, Record, Tls, UserIdentity, Value, Verification,
};
use keyward_env::{Env, RealEnv};
use keyward_model::{PrincipalArn, Region, Timestamp};
use keyward_trail::{AppendFuture, AuditError, Trail, TrailConfig};
use report::Verdict;
use rustix::time::{ClockId, clock_gettime};

/// As many records as fit into the ring, so that no call waits for the disk.
const RECORDS: u64 = 20_000;
const ROUNDS: usize = 8;
const VERIFICATION_MAX: Duration = Duration::from_secs(10);
const KEY: &str = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";

fn cpu() -> Duration {
    let now = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(now.tv_sec.unsigned_abs(), u32::try_from(now.tv_nsec).unwrap_or(0))
}

struct SampleCall {
    region: Region,
    actor: Actor,
    client: ClientDetails,
    context: BTreeMap<String, String>,
}

impl SampleCall {
    fn append(&self, trail: &Trail) -> Result<AppendFuture, AuditError> {
        let identity = UserIdentity::Principal(&self.actor);
        let time = Timestamp(RealEnv.wall_now_ms());
        trail.append(&Record {
            client: Some(&self.client),
            request_id: Some([9; 16]),
            parameters: Some(&[
                ("keyId", Value::Str(KEY)),
                ("encryptionContext", (&self.context).into()),
                ("encryptionAlgorithm", Value::Str("SYMMETRIC_DEFAULT")),
            ]),
            additional: &[("keyMaterialId", Value::Str(&KEY[..64]))],
            key_arns: &[KEY],
            ..Record::call(Operation::Encrypt, time, &self.region, identity)
        })
    }
}

fn sample() -> Arc<SampleCall> {
    let arn: PrincipalArn =
        "arn:aws:iam::111122223333:user/alice".parse().unwrap_or_else(|e| panic!("{e}"));
    let tls = Tls {
        version: "TLSv1.3",
        cipher_suite: "TLS_AES_256_GCM_SHA384",
        host: Some("kms.example:7101"),
    };
    let ip = Some([192, 0, 2, 1].into());
    Arc::new(SampleCall {
        region: "eu-west-1".parse().unwrap_or_else(|error| panic!("{error}")),
        actor: Actor::new(&arn, &[7; 16]),
        client: ClientDetails::new(ip, Some("keyward-client/0.1"), Some(tls)),
        context: BTreeMap::from([("tenant".to_owned(), "blue-0042".to_owned())]),
    })
}

async fn in_flight(trail: &Arc<Trail>, sample: &Arc<SampleCall>, tasks: u64) {
    let left = Arc::new(AtomicU64::new(RECORDS));
    let (done, mut all_done) = tokio::sync::mpsc::channel::<()>(1);
    for _ in 0..tasks {
        let (trail, sample, left) = (Arc::clone(trail), Arc::clone(sample), Arc::clone(&left));
        let done = done.clone();
        RealEnv.spawn(async move {
            let claim =
                || left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
            while claim().is_ok() {
                let put = trail.append_and_wait(&RealEnv, |trail| sample.append(trail)).await;
                put.unwrap_or_else(|error| panic!("{error}"));
            }
            drop(done);
        });
    }
    drop(done);
    let _ = all_done.recv().await;
}

/// Prints the times of the best round. Returns its CPU time for one record, in microseconds.
fn best(what: &str, per: u64, mut round: impl FnMut()) -> f64 {
    let best = (0..ROUNDS).map(|_| {
        std::thread::park_timeout(Duration::from_millis(500));
        let (cpu_began, began) = (cpu(), RealEnv.boot_now());
        round();
        (cpu() - cpu_began, RealEnv.boot_now() - began)
    });
    let (cpu, wall) = best.min().unwrap_or_default();
    let us = |time: Duration| time.as_secs_f64() * 1e6 / per as f64;
    println!("{what:60} {:6.2} us CPU  {:6.2} us wall", us(cpu), us(wall));
    us(cpu)
}

fn inline_writes(dir: &Path, line: &[u8]) {
    let file = File::create(dir.join("inline")).unwrap_or_else(|error| panic!("{error}"));
    for n in 0..RECORDS {
        let at = n % 50_000 * line.len() as u64;
        file.write_all_at(line, at).unwrap_or_else(|error| panic!("{error}"));
    }
}

fn main() {
    let dir = std::env::args().nth(1).unwrap_or_else(|| "target".to_owned());
    let dir = tempfile::tempdir_in(dir).unwrap_or_else(|error| panic!("{error}"));
    let dir = dir.path();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.unwrap_or_else(|error| panic!("{error}"));
    let config = TrailConfig::new(dir.to_owned(), 1, sample().region.clone());
    let sample = sample();
    let head = runtime.block_on(async {
        let opened = Trail::open(&RealEnv, Arc::new(RealFiles), config);
        let trail = Arc::new(opened.unwrap_or_else(|error| panic!("{error}")).0);
        let (mut low, mut high) = (f64::MAX, 0.0_f64);
        for tasks in [1, 8, 64, 512] {
            let cost = best(&format!("append and wait, {tasks} in flight"), RECORDS, || {
                tokio::task::block_in_place(|| {
                    tokio::runtime::Handle::current().block_on(in_flight(&trail, &sample, tasks));
                });
            });
            (low, high) = (low.min(cost), high.max(cost));
        }
        report::figure(
            "CPU time of a record, 1 to 512 in flight",
            &format!("{low:.1} to {high:.1} µs"),
        );
        while trail.next_sequence() <= 1_000_000 {
            in_flight(&trail, &sample, 1).await;
            trail.flush();
        }
        trail.close().await.unwrap_or_else(|error| panic!("{error}"));
        trail.checkpoint().head
    });
    let began = RealEnv.boot_now();
    let verified =
        Verification::new(&CommittedHeads { first: 1, heads: vec![head] }).run(&RealFiles, dir);
    let took = RealEnv.boot_now() - began;
    println!("verified {} records in {took:.2?}", head.sequence);
    assert!(
        verified.is_ok_and(|found| found.findings.is_empty() && found.covered == head.sequence)
    );
    let is_fast = took < VERIFICATION_MAX;
    report::figure_with_limit(
        "verification of a million records",
        &format!("{:.1} s", took.as_secs_f64()),
        &format!("{} s", VERIFICATION_MAX.as_secs()),
        Verdict::of(is_fast),
    );
    best("for comparison: one write(2) of 900 bytes a record", RECORDS, || {
        inline_writes(dir, &[b'x'; 900]);
    });
    report::finish();
    assert!(is_fast, "the verification took {took:.2?}, more than {VERIFICATION_MAX:?}");
}
