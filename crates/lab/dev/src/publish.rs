//! `keyward dev up --listen`: development Regions for other machines,
//! or in a container. The supervisor forwards the port, so the nodes stay on loopback and their
//! configurations do not change.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_node::FIXED_ACCESS_KEY;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use tokio::net::TcpListener;

use super::router::Router;
use super::{DevRegion, DevRegionConfig, print_status};

/// The options of `keyward dev up` for clients that cannot use `keyward dev env`.
#[derive(Args)]
pub struct PublishArgs {
    /// Also serve AWS's protocols at this address, without TLS; it need not be a loopback address
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// Let whoever reaches --listen inject faults, move the clock and reset the Regions, over HTTP
    #[arg(long, env = "KEYWARD_DEV_CONTROL", requires = "listen")]
    pub(super) control: bool,
}

/// The published port, if there is one. Connections wait in its backlog until the Region serves.
pub(super) struct Published {
    listener: Option<TcpListener>,
    control: bool,
}

impl PublishArgs {
    pub(super) async fn bind(&self, configs: &[DevRegionConfig]) -> Result<Published, Failure> {
        let mut published = Published { listener: None, control: self.control };
        let Some(address) = self.listen else { return Ok(published) };
        let fix = "choose another address or port with --listen";
        if configs.iter().flat_map(DevRegionConfig::ports).any(|port| port == address.port()) {
            let message = format!("--listen is {address}, but a node uses that port");
            return Err(Failure::usage(message).next(fix));
        }
        let listener = TcpListener::bind(address).await;
        let failure =
            |error| Failure::new(format!("cannot listen on {address}: {error}")).next(fix);
        published.listener = Some(listener.map_err(failure)?);
        Ok(published)
    }
}

impl Published {
    /// Begins to forward connections, and prints the credentials and the warning.
    pub fn open(
        &mut self,
        directory: &Path,
        regions: &[DevRegion],
        s3_port: Option<u16>,
        is_public: bool,
    ) {
        let region = &regions[0];
        let address = self.listener.as_ref().and_then(|listener| listener.local_addr().ok());
        if let Some(listener) = self.listener.take() {
            let control = self.control.then(|| directory.to_owned());
            RealEnv.spawn(
                Arc::new(Router { regions: regions.to_vec(), s3_port, control }).accept(listener),
            );
        }
        let mut risks = String::new();
        if let Some(address) = address.filter(|address| !address.ip().is_loopback()) {
            risks += &format!("!!! {address} has no TLS: the network can read keys and data.\n");
        }
        if is_public {
            risks += "!!! The credentials are public: whoever reaches the port can use all keys.\n";
        }
        if self.control {
            risks += "!!! Whoever reaches the port can inject faults, and erase all new keys.\n";
        }
        if !risks.is_empty() {
            let line = "!".repeat(78);
            let title = "!!! WARNING: FOR DEVELOPMENT AND TESTS ONLY. NEVER USE IT FOR REAL DATA.";
            for text in format!("{line}\n{title}\n{risks}{line}").lines() {
                errln!("{text}");
            }
        }
        let url = address.map(|mut address| {
            if address.ip().is_unspecified() {
                address.set_ip([127, 0, 0, 1].into());
            }
            format!("http://{address}")
        });
        if is_public {
            let (id, secret) = FIXED_ACCESS_KEY;
            print_status(&format!(
                "For AWS SDKs and the aws CLI:\n  export AWS_ACCESS_KEY_ID={id}\n  export \
                 AWS_SECRET_ACCESS_KEY={secret}\n  export AWS_DEFAULT_REGION={0} AWS_REGION={0}\n  \
                 export AWS_ENDPOINT_URL={1}\n  export AWS_ENDPOINT_URL_KMS={1} \
                 AWS_ENDPOINT_URL_STS={1} AWS_ENDPOINT_URL_IAM={1}\n",
                region.config.region,
                url.unwrap_or_else(|| region.aws_endpoint(region.first_member()))
            ));
        } else if let Some(address) = address {
            print_status(&format!("AWS's protocols are also served at {address}.\n"));
        }
    }
}
