//! Measures decisions: `cargo test --release -p keyward-policy -- --ignored --nocapture`.

#[path = "../../../../../benches/figures/report.rs"]
mod report;

use std::hint::black_box;
use std::time::{Duration, Instant};

use keyward_policy::evaluate;

use self::report::Verdict;
use crate::case::{Engine, OWNER};
use crate::notation;

const BATCHES: u32 = 200;
const BATCH_SIZE: u32 = 50;

const TYPICAL: &str = "key Allow owner; key Allow bob Action=kms:Create*,kms:Put*,kms:Disable*; \
    key Deny everyone if Bool aws:SecureTransport false; aws:SecureTransport true; \
    iam Allow Action=kms:Encrypt,kms:Decrypt Resource=arn:aws:kms:*:111111111111:key/* \
    if StringEquals kms:EncryptionContext:tenant ${aws:PrincipalTag/tenant}; \
    kms:EncryptionContext:tenant t99; aws:PrincipalTag/tenant t99";

/// Returns the time of one allowed decision in the fastest batch.
#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
fn best_time(settings: String) -> Duration {
    let (permissions, call) = notation::parse(&[settings.leak()]);
    Engine::compile(&permissions).with_request(&call, |request| {
        let batch = |_| {
            let start = Instant::now();
            for _ in 0..BATCH_SIZE {
                assert!(evaluate(black_box(request)).is_ok());
            }
            start.elapsed() / BATCH_SIZE
        };
        (0..BATCHES).map(batch).min().unwrap()
    })
}

fn repeat(count: u32, setting: &str) -> String {
    (0..count).map(|number| setting.replace('#', &number.to_string()) + ";").collect()
}

/// Measures named cases, and reports the range of their times as one figure. Returns whether all
/// are below the limit.
fn measure(figure: &str, limit_us: f64, cases: Vec<(String, String)>) -> bool {
    let (mut low, mut high) = (f64::MAX, 0.0_f64);
    for (name, settings) in cases {
        let time = best_time(settings);
        println!("  {name}: {time:?}");
        let time_us = time.as_secs_f64() * 1e6;
        (low, high) = (low.min(time_us), high.max(time_us));
    }
    let value =
        if low < high { format!("{low:.2} to {high:.2} µs") } else { format!("{high:.2} µs") };
    let is_met = high < limit_us;
    report::figure_with_limit(figure, &value, &format!("{limit_us} µs"), Verdict::of(is_met));
    is_met
}

#[test]
#[ignore = "needs an optimized build"]
fn decisions_are_fast() {
    let statements = repeat(100, "if StringEquals kms:EncryptionContext:tenant t#");
    let grantees = repeat(999, &format!("grant arn:aws:iam::{OWNER}:user/a# Decrypt"));
    let mut grant_cases =
        vec![("1,000 grantees".to_owned(), grantees + "grant alice Decrypt; key Allow owner")];
    for kind in ["Equals", "Subset"] {
        // All grants share their first and last pair, so an index on either pair does not help.
        let grants = repeat(1000, &format!("grant alice Decrypt {kind} app=db,tenant=t#,zone=a"));
        for tenant in [0, 500, 999] {
            let settings =
                format!("{grants} key Allow owner; context app=db,tenant=t{tenant},zone=a");
            grant_cases
                .push((format!("1,000 {kind} grants of one grantee, grant {tenant}"), settings));
        }
    }
    let figures = [
        ("typical, with conditions", 2.0, vec![("typical".to_owned(), TYPICAL.to_owned())]),
        ("100 statements", 20.0, vec![("100 statements".to_owned(), statements + "= t99")]),
        ("1,000 grants on the key", 20.0, grant_cases),
    ];
    let mut slow = vec![];
    for (figure, limit_us, cases) in figures {
        if !measure(figure, limit_us, cases) {
            slow.push(figure);
        }
    }
    report::finish();
    assert!(slow.is_empty(), "too slow: {slow:?}");
}
