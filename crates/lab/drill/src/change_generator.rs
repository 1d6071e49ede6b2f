//! Repeated changes, which show how many acknowledged changes a disaster loses. They change the
//! rotation period of a key, a setting that all Regions of the key share. Each change sets a longer
//! period than the one before. So the final period shows the last change that was not lost.

use std::borrow::Cow;
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;

use super::definition::{ChangesDefinition, duration_of};
use super::deployment::{CALL_TIMEOUT, Deployment};
use super::history::{CallRecord, NO_RESPONSE, OUTCOME_UNKNOWN, SUCCEEDED};
use super::load_end::LoadEnd;
use super::load_generator::{CallRecords, micros, micros_since};

/// The rotation periods that AWS KMS allows, in days.
const ROTATION_PERIODS: std::ops::RangeInclusive<i32> = 90..=2560;
/// The most changes, since each needs its own rotation period.
pub const CHANGES_MAX: u32 = 2400;
/// The AWS name of the operation.
pub const OPERATION: &str = "EnableKeyRotation";

/// Changes the rotation period of one key.
pub struct ChangeGenerator {
    /// The index of the changes among the history's sources.
    source: usize,
    key_id: String,
    rate: f64,
    until: Option<Duration>,
    client: Client,
}

impl ChangeGenerator {
    pub fn new(
        source: usize,
        definition: &ChangesDefinition,
        deployment: &Deployment,
    ) -> Result<Self, Failure> {
        Ok(Self {
            source,
            key_id: deployment.key_id(definition.key.get_ref()).to_owned(),
            rate: *definition.rate.get_ref(),
            until: definition.until.as_ref().map(duration_of),
            client: deployment.client(definition.region.get_ref(), None, &[])?,
        })
    }

    /// Makes one change after the other, until `until` or the end of the drill.
    pub async fn run(self, began: Duration, load_end: LoadEnd, records: CallRecords) {
        let end = self.until.unwrap_or(load_end.get());
        for (number, days) in (0_u32..).zip(ROTATION_PERIODS) {
            let at = Duration::from_secs_f64(f64::from(number) / self.rate);
            let at = at.max(RealEnv.boot_now().saturating_sub(began));
            if at >= end {
                return;
            }
            RealEnv.sleep((began + at).saturating_sub(RealEnv.boot_now())).await;
            if at >= load_end.get() {
                return;
            }
            let scheduled_us = micros(at);
            let sent_us = micros_since(began);
            let outcome = self.change(days).await;
            records.lock().push(CallRecord {
                source: self.source,
                operation: Cow::Borrowed(OPERATION),
                scheduled_us,
                sent_us,
                latency_us: micros_since(began).saturating_sub(scheduled_us),
                ciphertext_hash: 0,
                value: u64::from(days.unsigned_abs()),
                outcome,
            });
        }
    }

    async fn change(&self, days: i32) -> String {
        let request = v1::EnableKeyRotationRequest {
            key_id: self.key_id.clone(),
            rotation_period_in_days: Some(days),
        };
        let call = self.client.key(Retry::IfUnsent, request, |mut c, r| async move {
            c.enable_key_rotation(r).await
        });
        match RealEnv.timeout(CALL_TIMEOUT, call).await {
            None => OUTCOME_UNKNOWN.to_owned(),
            Some(Ok(_)) => SUCCEEDED.to_owned(),
            Some(Err(error)) if error.outcome_unknown || error.code.is_none() => {
                OUTCOME_UNKNOWN.to_owned()
            }
            Some(Err(CallError { code, .. })) => code.unwrap_or_else(|| NO_RESPONSE.to_owned()),
        }
    }
}

/// Returns a key's rotation period in days, or 0 if rotation is off.
pub async fn rotation_period(client: &Client, key_id: &str) -> Result<u64, CallError> {
    let request = v1::GetKeyRotationStatusRequest { key_id: key_id.to_owned() };
    let status = client
        .key(Retry::Safe, request, |mut c, r| async move { c.get_key_rotation_status(r).await })
        .await?;
    let days = status.rotation_period_in_days.filter(|_| status.key_rotation_enabled);
    Ok(days.map_or(0, |days| u64::from(days.unsigned_abs())))
}
