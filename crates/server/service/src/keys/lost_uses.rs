//! The uses of keys and objects that a node had not reported when it crashed. Its audit trail has them, because
//! each record is written before its response.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use keyward_api::Operation;
use keyward_audit::{Filter, Order};
use keyward_model::{KeyId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{KeyUse, State};
use keyward_trail::Trail;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Keys;

/// The search ends this long before the newest use: two intervals between reports.
const SEARCH_MS: i64 = 120_000;
/// It also ends this long before a use that was reported, since a report has all earlier uses. The
/// margin is for calls that were in flight.
const MARGIN_MS: i64 = 2000;
/// The most records that are read. Only the uses of idle keys matter much, and these are reported
/// within seconds.
const RECORDS_MAX: usize = 1_000_000;
/// How often the node looks whether it has a lease, and so knows Region time.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record<'a> {
    event_time: &'a str,
    #[serde(borrow)]
    event_name: Cow<'a, str>,
    error_code: Option<&'a str>,
    #[serde(rename = "requestID")]
    request_id: &'a str,
    #[serde(rename = "eventID")]
    event_id: &'a str,
    #[serde(borrow)]
    resources: Vec<Resource<'a>>,
    request_parameters: Option<Parameters>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Parameters {
    object_id: Option<String>,
    #[serde(default)]
    digest_only: bool,
}

/// The last uses of keys, and those of objects.
type Uses = (BTreeMap<KeyId, KeyUse>, BTreeMap<(KeyId, String), Timestamp>);

#[derive(Deserialize)]
struct Resource<'a> {
    #[serde(rename = "ARN")]
    arn: &'a str,
}

fn parse_uuid(text: &str) -> Option<[u8; 16]> {
    hex::FromHex::from_hex(text.replace('-', "")).ok()
}

/// Returns the keys, the object and the use in a record of a successful cryptographic operation. The time is
/// that of the record.
fn parse_use(line: &str) -> Option<(Vec<KeyId>, Option<String>, KeyUse)> {
    let record: Record<'_> = serde_json::from_str(line).ok()?;
    let operation = Operation::named(&record.event_name)
        .filter(|operation| operation.usage().is_some() && record.error_code.is_none())?;
    let used = KeyUse {
        at: Timestamp(
            OffsetDateTime::parse(record.event_time, &Rfc3339).ok()?.unix_timestamp() * 1000,
        ),
        operation,
        request_id: parse_uuid(record.request_id)?,
        event_id: parse_uuid(record.event_id),
    };
    let keys = record.resources.iter().filter_map(|key| key.arn.rsplit_once('/')?.1.parse().ok());
    let object = record.request_parameters.filter(|it| !it.digest_only).and_then(|it| it.object_id);
    Some((keys.collect(), object, used))
}

/// Returns the last uses in these records, newest first, that the state does not have.
fn unreported_uses(state: &State, lines: impl Iterator<Item = String>) -> Uses {
    let is_reported = |key: &KeyId, used: &KeyUse| {
        state.key_use(key).is_some_and(|known| known.request_id == used.request_id)
    };
    let (mut found, mut objects, mut end) = (BTreeMap::new(), BTreeMap::new(), i64::MIN);
    for (keys, object, used) in lines.filter_map(|line| parse_use(&line)) {
        if used.at.0 < end {
            break;
        }
        let was_reported = keys.iter().any(|key| is_reported(key, &used));
        end = end.max(used.at.0 - if was_reported { MARGIN_MS } else { SEARCH_MS });
        if let Some(object) = keys.first().copied().zip(object) {
            objects.entry(object).or_insert(used.at);
        }
        for key in keys {
            found.entry(key).or_insert(used);
        }
    }
    found.retain(|key, used| !is_reported(key, used));
    (found, objects)
}

impl<E: NodeEnv> Keys<E> {
    /// Begins to search the audit trail for uses from before this start of the node.
    pub(crate) fn recover_key_uses(self: &Arc<Self>) {
        let Some(trail) = self.host.audit.trail.clone() else { return };
        let (this, end) = (Arc::clone(self), trail.next_sequence());
        self.key_uses.is_recovering.store(true, Ordering::Release);
        self.host.env().spawn(async move {
            this.record_uses_before(trail, end).await;
            this.key_uses.is_recovering.store(false, Ordering::Release);
        });
    }

    async fn record_uses_before(&self, trail: Arc<Trail>, end: u64) {
        let node = Arc::clone(&self.host.node);
        let state = loop {
            match node.admit_now() {
                Ok(state) => break state,
                Err(_) if node.is_stopped() => return,
                Err(_) => self.host.env().sleep(POLL_INTERVAL).await,
            }
        };
        let (offset_ms, now) = (state.clock_offset_ms, node.region_now());
        let search = move || {
            let filter = Filter {
                sequences: Some(0..end),
                limit: Some(RECORDS_MAX),
                order: Order::NewestFirst,
                ..Filter::default()
            };
            // Damage is for `keyward audit verify` to report.
            let entries = trail.read(filter)?.take_while(|_| !node.is_stopped()).flatten();
            Ok::<_, keyward_audit::ReadError>(unreported_uses(
                &state,
                entries.map(|entry| entry.line),
            ))
        };
        match self.host.env().blocking(search).await {
            Ok((keys, objects)) => {
                // A clock that was ahead must not put a use into the future.
                let in_region = |at: Timestamp| Timestamp(at.0 + offset_ms).min(now);
                let state = self.host.node.state();
                for ((key, id), at) in objects {
                    if let Some(object) = state.object(key, &id) {
                        self.record_object_use(object, in_region(at));
                    }
                }
                for (key, used) in keys {
                    self.record_key_use(key, KeyUse { at: in_region(used.at), ..used });
                }
            }
            Err(error) => {
                tracing::warn!(%error, "failed to read the last uses of keys from the audit trail")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_uses_in_audit_records() {
        let id = "1234abcd-12ab-44cd-96ef-1234567890ab";
        let record = format!(
            r#"{{"eventTime":"2026-01-02T03:04:05Z","eventName":"Encrypt","requestID":"{id}","eventID":"{id}","resources":[{{"ARN":"key/{id}"}}]}}"#
        );
        let state = State::default();
        crate::fuzz::fuzz(&[format!("{record}\n{record}"), record], |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let (uses, _) = unreported_uses(&state, text.lines().map(str::to_owned));
            assert!(uses.values().all(|used| used.operation.usage().is_some()));
            !uses.is_empty()
        });
    }
}
