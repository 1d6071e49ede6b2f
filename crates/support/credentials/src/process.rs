//! Runs a profile's `credential_process`. What the program prints may be secret, so no message has it.

use std::process::Stdio;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use serde::Deserialize;
use tokio::io::AsyncReadExt;
use tokio::process::Command;
use zeroize::Zeroizing;

use crate::CredentialsError::{self, Refused, Unavailable};
use crate::keys::{Issued, Keys, lifetime};
use crate::profiles::Place;

const TIMEOUT: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Output {
    version: u32,
    access_key_id: Option<String>,
    secret_access_key: Option<String>,
    session_token: Option<String>,
    expiration: Option<String>,
}

fn parse(output: &[u8], now: i64) -> Result<Issued, String> {
    let output = serde_json::from_slice(output).ok().filter(|it: &Output| it.version == 1);
    let output = output.ok_or("it prints no JSON object with \"Version\": 1")?;
    let values = [output.access_key_id, output.secret_access_key, output.session_token];
    let values = values.map(|value| value.map(Zeroizing::new));
    let values = values.each_ref().map(|value| value.as_ref().map(|it| it.as_str()));
    let keys = Keys::new(values, ["AccessKeyId", "SecretAccessKey", "SessionToken"])?;
    match output.expiration.map(|time| lifetime(&time, now)) {
        Some(None) => Err("Expiration is no time such as 2030-01-31T12:00:00Z".into()),
        Some(Some(Duration::ZERO)) => Err("its credentials have expired".into()),
        lifetime => Ok((keys, lifetime.flatten())),
    }
}

async fn output(command: &[String]) -> Result<Zeroizing<Vec<u8>>, String> {
    let mut child = Command::new(&command[0])
        .args(&command[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("it does not start: {error}"))?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(2 * OUTPUT_BYTES_MAX));
    if let Some(stdout) = child.stdout.take() {
        let mut stdout = stdout.take(OUTPUT_BYTES_MAX as u64 + 1);
        stdout.read_to_end(&mut bytes).await.map_err(|error| error.to_string())?;
    }
    if bytes.len() > OUTPUT_BYTES_MAX {
        return Err(format!("it prints more than {OUTPUT_BYTES_MAX} bytes"));
    }
    match child.wait().await.map_err(|error| error.to_string())? {
        status if status.success() => Ok(bytes),
        status => Err(format!("it ends with {status}. Run it yourself to see why")),
    }
}

pub(crate) async fn run(command: &[String], place: &Place) -> Result<Issued, CredentialsError> {
    let failed = |why: String| place.error(format!("credential_process fails: {why}")).to_string();
    let Some(output) = RealEnv.timeout(TIMEOUT, output(command)).await else {
        return Err(Unavailable(failed(format!(
            "it has not ended within {} s",
            TIMEOUT.as_secs()
        ))));
    };
    let issued = output.and_then(|bytes| parse(&bytes, RealEnv.wall_now_ms() / 1000));
    issued.map_err(|why| Refused(failed(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_output_of_credential_processes() {
        let sample = r#"{"Version": 1, "AccessKeyId": "a", "SecretAccessKey": "hunter2",
            "Expiration": "2030-01-31T12:00:00+00:00"}"#;
        crate::fuzz::fuzz_with(crate::fuzz::Replay::SHORT, &[sample], |bytes| {
            parse(bytes, 0).inspect_err(|why| assert!(!why.contains("hunter2"))).is_ok()
        });
    }
}
