//! A principal that calls all machines at 1.5 times its quota for the whole test.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use super::clients::client_of;
use crate::quotas::check_rate;
use crate::support::load::OpenLoopLoad;
use crate::support::machines::Machines;

/// The quota, in calls a second.
const RATE: u64 = 120;
/// The quota's burst, in calls.
const BURST: u64 = 40;

pub struct QuotaLoad {
    load: OpenLoopLoad,
    began: Duration,
}

impl QuotaLoad {
    pub fn start(machines: &Machines) -> Self {
        let out = machines.etc(1).join("limited").display().to_string();
        let arn = "arn:aws:iam::111122223333:user/limited";
        machines.run_ok(1, &["principal", "create", arn, "--kind", "user", "--out", &out]);
        let (limit, burst) = (format!("{RATE}/s"), BURST.to_string());
        let quota = ["--principal", arn, "--limit", &limit, "--burst", &burst];
        machines.run_ok(1, &[&["quota", "set"][..], &quota].concat());
        let clients = (1..=3).map(|node| client_of(machines, node, "limited")).collect();
        let began = RealEnv.boot_now();
        let load = OpenLoopLoad::start(clients, RATE * 3 / 2, |client| async move {
            let request =
                v1::GenerateRandomRequest { number_of_bytes: Some(8), custom_key_store_id: None };
            let call =
                client.key_once(request, |mut c, r| async move { c.generate_random(r).await });
            call.await.map(drop)
        });
        Self { load, began }
    }

    /// Checks that the quota and its burst were never exceeded in any time window, and that nearly
    /// all of the quota is admitted now that no fault is active.
    pub async fn check(self) {
        check_rate("without faults", &[&self.load], 3, RATE).await;
        let admitted = self.load.admitted();
        let took = (RealEnv.boot_now() - self.began).as_secs_f64();
        let most = RATE as f64 * took + BURST as f64;
        let burst = OpenLoopLoad::worst_burst(&[&self.load], RATE);
        println!(
            "quota: {admitted} calls admitted in {took:.0} s, of at most {most:.0}; {} throttled, \
             {} failed; at most {burst:.1} calls beyond the rate, with a burst of {BURST}",
            self.load.throttled(),
            self.load.failed()
        );
        assert!(admitted as f64 <= most, "{admitted} calls were admitted, more than {most:.0}");
        assert!(
            burst <= BURST as f64,
            "{burst:.1} calls beyond the rate, more than the burst of {BURST}"
        );
    }
}
