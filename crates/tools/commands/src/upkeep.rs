//! What the commands share that run as servers: their log, and credentials that stay valid.

use std::time::Duration;

use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_relay::Regions;
use keyward_terminal::output::Format;
use keyward_terminal::{ConnectArgs, LogFormat};

use crate::certificates::{
    current_authority, follow_authority, keep_credentials_valid, lifetime_ms,
};

/// Starts the log, in the format of the command's output.
pub(crate) fn start_log(connect: &ConnectArgs) {
    let format = match connect.output {
        Format::Json => LogFormat::Json,
        Format::Table => LogFormat::Text,
    };
    keyward_terminal::start_log("info", format);
}

/// The files of a Region that the server writes.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Upkeep {
    Nothing,
    /// Only the CA file. The certificate is shared with an earlier Region in the list, which renews
    /// it.
    Authority,
    AuthorityAndCertificate,
}

/// Renews a Region's certificate, and hands the server its files whenever they have changed.
pub(crate) async fn watch_credentials(
    regions: &Regions,
    region: usize,
    mut connect: ConnectArgs,
    mut used: ClientConfig,
    upkeep: Upkeep,
) {
    loop {
        if upkeep != Upkeep::Nothing {
            let renew = async {
                let authority = current_authority(&Client::new(&connect.config()?)?).await?;
                match (upkeep, &connect.ca) {
                    (Upkeep::Authority, Some(ca)) => {
                        follow_authority(ca, &authority).map(|()| false)
                    }
                    _ => keep_credentials_valid(&connect, &authority).await,
                }
            };
            match renew.await {
                Ok(false) => {}
                Ok(true) => tracing::info!(fallback = region, "renewed the certificate"),
                Err(failure) => {
                    // The usual hints name the options of the first Region.
                    let cause = match region > 0 && failure.code().is_none() {
                        true => failure.next("check the values of this --fallback").to_string(),
                        false => failure.to_string(),
                    };
                    tracing::warn!(fallback = region, cause, "cannot keep the credentials valid");
                    // The client does not pass over a node that times out.
                    connect.endpoint.rotate_left(1);
                }
            }
        }
        let reload = connect.config().and_then(|read| {
            let read = ClientConfig { endpoints: used.endpoints.clone(), ..read };
            if (&read.authority, &read.certificate, &read.private_key)
                != (&used.authority, &used.certificate, &used.private_key)
            {
                regions.replace(region, &read)?;
                tracing::info!(fallback = region, "using new credentials");
                used = read;
            }
            Ok(())
        });
        if let Err(failure) = reload {
            let cause = failure.to_string();
            tracing::warn!(fallback = region, cause, "keeping the former credentials");
        }
        // A renewal is due in the last third of the lifetime, so it gets several attempts.
        let lifetime = crate::certificates::validity_of(&used.certificate).map_or(0, lifetime_ms);
        let pause = (lifetime / 20).clamp(1000, 60_000);
        RealEnv.sleep(Duration::from_millis(pause.unsigned_abs())).await;
    }
}
