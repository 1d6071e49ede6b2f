//! Watches this node's roots.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_env::RealEnv;
use keyward_hsm::RootId;
use keyward_service::Kms;

use super::alarm::{Alarm, Line, REPEAT_FAULT, Timing};

const TIMING: Timing = Timing { delay: Duration::ZERO, repeat: REPEAT_FAULT };

#[derive(Default)]
pub struct Roots {
    failing: BTreeMap<RootId, Alarm>,
    all_failing: Alarm,
    grace_over: Alarm,
}

impl Roots {
    pub fn update(&mut self, kms: &Kms<RealEnv>, now: Duration) {
        let roots = kms.cluster.list_roots();
        self.failing.retain(|id, _| roots.iter().any(|root| root.id == *id));
        for info in &roots {
            let (root, why) = (&info.id, &info.reason);
            metrics::gauge!("keyward_root_failing", "root" => root.to_string())
                .set(u8::from(info.is_failing()));
            let alarm = self.failing.entry(root.clone()).or_default();
            match alarm.update(info.is_failing(), now, TIMING) {
                Some(Line::Raised) => {
                    tracing::warn!(%root, %why, "a root fails (`keyward root list`)");
                }
                Some(Line::Cleared) => tracing::info!(%root, "a root responds again"),
                None => {}
            }
        }

        let is_over = matches!(
            kms.hsm().check_available(),
            Err(keyward_hsm::HsmError::RootsUnavailable { .. })
        );
        let left = kms.hsm().grace_left().unwrap_or_default();
        metrics::gauge!("keyward_root_grace_remaining_seconds").set(left.as_secs_f64());
        let in_grace = !is_over && roots.iter().all(|root| root.is_failing());
        if self.all_failing.update(in_grace, now, TIMING) == Some(Line::Raised) {
            tracing::error!(
                grace_seconds_left = left.as_secs(),
                "no root responds: this node stops using keys when the grace period ends, or if it \
                 restarts"
            );
        }
        match self.grace_over.update(is_over, now, TIMING) {
            Some(Line::Raised) => tracing::error!(
                "no root has responded for hsm.root_grace_seconds: this node uses no keys"
            ),
            Some(Line::Cleared) => tracing::info!("this node uses keys again"),
            None => {}
        }
    }
}
