//! When the certificates of a principal were last used. Only the audit trail knows that.

use std::collections::BTreeMap;
use std::time::Duration;

use keyward_api::responses::HeldCertificate;
use keyward_env::{Env, RealEnv};
use maud::{Html, html};
use serde_json::Value;

use super::iam::Reader;
use crate::html::{text, times};
use crate::problem::Problem;

const EVENTS_MAX: usize = 1000;
const SEARCH_TIME: Duration = Duration::from_secs(10);

/// What the principal's newest events show.
#[derive(Default)]
pub(super) struct CertificateUses {
    by_serial: BTreeMap<String, i64>,
    /// The time of the oldest event that was read, if there can be older ones.
    reached: Option<i64>,
    has_gaps: bool,
}

impl CertificateUses {
    /// Returns `None` if the caller may not search, or the search fails or takes too long.
    pub async fn of(
        reader: &Reader<'_>,
        arn: &str,
        certificates: &[HeldCertificate],
    ) -> Option<Self> {
        RealEnv.timeout(SEARCH_TIME, Self::search(reader, arn, certificates)).await?.ok()
    }

    async fn search(
        reader: &Reader<'_>,
        arn: &str,
        certificates: &[HeldCertificate],
    ) -> Result<Self, Problem> {
        let (mut search, mut uses) = (reader.events(arn, EVENTS_MAX)?, Self::default());
        for count in 1.. {
            if certificates.iter().all(|it| uses.by_serial.contains_key(it.serial.as_str())) {
                break;
            }
            let Some(event) = search.next().await? else { break };
            let event: Value = serde_json::from_str(&event).map_err(Problem::unreadable)?;
            let time = times::parse(event["eventTime"].as_str())
                .ok_or_else(|| Problem::unreadable("an event has no time"))?;
            let serial = text(&event["additionalEventData"]["keyward"]["certificateSerial"]);
            uses.by_serial.entry(serial.to_owned()).or_insert(time);
            uses.reached = (count == EVENTS_MAX).then_some(time);
        }
        Ok(Self { has_gaps: !search.gaps().is_empty(), ..uses })
    }

    pub fn describe(&self, serial: &str) -> Html {
        html! {
            @match (self.by_serial.get(serial), self.reached) {
                (Some(time), _) => { "Last used in this Region at " (times::exact(*time)) },
                (None, Some(time)) => { "No use in this Region after " (times::exact(time)) },
                (None, None) => "No use in this Region's events",
            }
            @if self.has_gaps { ", but some records are missing" }
        }
    }
}
