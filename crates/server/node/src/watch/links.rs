//! Watches the links with other Regions. Only the leader measures them, so their gauges are 0 on
//! every other node.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_env::RealEnv;
use keyward_model::Region;
use keyward_service::Kms;

use super::alarm::{Alarm, Line, REPEAT_FAULT, Timing};

const TIMING: Timing = Timing { delay: Duration::ZERO, repeat: REPEAT_FAULT };

pub struct Links {
    /// `regions.alarm_seconds`.
    lag_max: Duration,
    /// Since when this node has had each link as the leader, and the link's alarm.
    led: BTreeMap<Region, (Duration, Alarm)>,
}

impl Links {
    pub fn new(lag_max: Duration) -> Self {
        Self { lag_max, led: BTreeMap::new() }
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    pub fn update(&mut self, kms: &Kms<RealEnv>, now: Duration) {
        metrics::gauge!("keyward_multi_region_admitted").set(u8::from(kms.links.is_admitted()));
        let (leads, links) = (kms.node().leads(), kms.links.link_status());
        self.led.retain(|region, _| leads && links.iter().any(|link| link.region == *region));
        for link in links {
            let region = &link.region;
            let (since, alarm) = self.led.entry(region.clone()).or_insert((now, Alarm::default()));
            // A new link, or a new leader, knows nothing yet of what the other Region has. It has
            // not been late for longer than it has existed.
            let led = now - *since;
            let silent = link.last_contact_ms.map_or(led, Duration::from_millis).min(led);
            let is_late = link.lag().unwrap_or(led).min(led) > self.lag_max;
            let seconds = |ms: Option<u64>| ms.unwrap_or(0) as f64 / 1000.0;
            let set = |name: &'static str, value: f64| {
                let value = if leads { value } else { 0.0 };
                metrics::gauge!(name, "region" => region.to_string()).set(value);
            };
            set("keyward_region_last_contact_seconds", silent.as_secs_f64());
            set("keyward_region_behind", link.behind as f64);
            set("keyward_region_behind_seconds", seconds(link.behind_ms));
            set("keyward_region_unreplicated", link.unshipped as f64);
            set("keyward_region_unreplicated_seconds", seconds(link.unshipped_ms));
            set("keyward_region_alarm", f64::from(u8::from(is_late)));
            let exists_twice = kms.links.has_other_history(region);
            set("keyward_region_other_history", f64::from(u8::from(exists_twice)));
            match alarm.update(is_late, now, TIMING) {
                Some(Line::Raised) => tracing::warn!(
                    %region,
                    alarm_seconds = self.lag_max.as_secs(),
                    unshipped = link.unshipped,
                    failing = link.failing,
                    "the replication lag exceeds regions.alarm_seconds: changes that are not \
                     shipped yet would be lost with this Region (`keyward region status`)"
                ),
                Some(Line::Cleared) => {
                    tracing::info!(%region, "the replication lag is below regions.alarm_seconds again");
                }
                None => {}
            }
        }
        if !leads {
            self.led.clear();
        }
    }
}
