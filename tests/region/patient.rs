//! Frequent calls that outlast an election or an expired lease, which a busy machine can cause at
//! any time. They return the first other result, so a stale success still shows. In a timing test,
//! they are made only once.

use std::time::Duration;

use keyward_client::{CallError, Client};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

use crate::bounds::{are_strict, is_lapse};
use crate::support::{self, PATIENCE};

/// A call that gets no response for this long has timed out. A rejected connection fails sooner.
const SILENCE: Duration = Duration::from_secs(1);

/// Repeats a call for as long as it fails with a [lapse](is_lapse), or times out.
pub async fn retry<T, F>(call: impl Fn() -> F) -> Result<T, CallError>
where
    F: Future<Output = Result<T, CallError>>,
{
    let end = RealEnv.boot_now() + PATIENCE;
    loop {
        let began = RealEnv.boot_now();
        let result = call().await;
        let now = RealEnv.boot_now();
        let may_pass =
            |error: &CallError| is_lapse(error) || (error.code.is_none() && now - began >= SILENCE);
        if are_strict() || now >= end || !result.as_ref().is_err_and(may_pass) {
            return result;
        }
        RealEnv.sleep(Duration::from_millis(50)).await;
    }
}

pub async fn encrypt(client: &Client, key_id: &str) -> Result<v1::EncryptResponse, CallError> {
    retry(|| support::encrypt(client, key_id)).await
}

pub async fn decrypt(client: &Client, blob: &[u8]) -> Result<v1::DecryptResponse, CallError> {
    retry(|| support::decrypt(client, blob)).await
}

/// An attempt whose outcome was unknown may have created another key.
pub async fn create_key(client: &Client) -> Result<String, CallError> {
    retry(|| support::create_key(client)).await
}

pub async fn set_enabled(client: &Client, key_id: &str, enabled: bool) -> Result<(), CallError> {
    retry(|| support::set_enabled(client, key_id, enabled)).await
}
