//! `keyward dev up --listen` and `--fixed-credentials`: a development Region for other machines,
//! or in a container. The supervisor forwards the port, so the nodes stay on loopback and their
//! configurations do not change.

use std::net::SocketAddr;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_node::FIXED_ACCESS_KEY;
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use tokio::net::{TcpListener, TcpStream};

use super::{AWS_OFFSET, DevRegion, DevRegionConfig, POLL_INTERVAL, print_status};

/// The options of `keyward dev up` for clients that cannot use `keyward dev env`.
#[derive(Args)]
pub struct PublishArgs {
    /// Also serve AWS's protocols at this address, without TLS; it need not be a loopback address
    #[arg(long, value_name = "ADDRESS:PORT", conflicts_with = "regions")]
    listen: Option<SocketAddr>,
    /// Accept the access key `test` with the secret `test`, for the user `dev`. It is not stored, so
    /// it works only in this run
    #[arg(long, conflicts_with = "regions")]
    fixed_credentials: bool,
}

/// The published port, if there is one. Connections wait in its backlog until the Region serves.
pub(super) struct Published {
    listener: Option<TcpListener>,
    pub fixed_credentials: bool,
}

impl PublishArgs {
    pub(super) fn is_used(&self) -> bool {
        self.listen.is_some() || self.fixed_credentials
    }

    pub(super) async fn bind(&self, config: &DevRegionConfig) -> Result<Published, Failure> {
        let mut published = Published { listener: None, fixed_credentials: self.fixed_credentials };
        let Some(address) = self.listen else { return Ok(published) };
        let fix = "choose another address or port with --listen";
        if config.ports().any(|port| port == address.port()) {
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
    pub fn open(&mut self, region: &DevRegion) {
        let address = self.listener.as_ref().and_then(|listener| listener.local_addr().ok());
        if let Some(listener) = self.listener.take() {
            RealEnv.spawn(forward(listener, region.config.clone()));
        }
        let mut risks = String::new();
        if let Some(address) = address.filter(|address| !address.ip().is_loopback()) {
            risks += &format!("!!! {address} has no TLS: the network can read keys and data.\n");
        }
        if self.fixed_credentials {
            risks += "!!! The credentials are public: whoever reaches the port can use all keys.\n";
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
        if self.fixed_credentials {
            let (id, secret) = FIXED_ACCESS_KEY;
            print_status(&format!(
                "For AWS SDKs and the aws CLI:\n  export AWS_ACCESS_KEY_ID={id}\n  export \
                 AWS_SECRET_ACCESS_KEY={secret}\n  export AWS_DEFAULT_REGION={0} AWS_REGION={0}\n  \
                 export AWS_ENDPOINT_URL={1}\n",
                region.config.region,
                url.unwrap_or_else(|| region.aws_endpoint(region.first_member()))
            ));
        } else if let Some(address) = address {
            print_status(&format!("AWS's protocols are also served at {address}.\n"));
        }
    }
}

/// Forwards each connection to the first node that accepts it.
async fn forward(listener: TcpListener, config: DevRegionConfig) {
    let ports = config.port_base + AWS_OFFSET + 1..=config.port_base + AWS_OFFSET + config.nodes;
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            RealEnv.sleep(POLL_INTERVAL).await;
            continue;
        };
        let ports = ports.clone();
        RealEnv.spawn(async move {
            for port in ports {
                if let Ok(mut node) = TcpStream::connect(("127.0.0.1", port)).await {
                    drop((client.set_nodelay(true), node.set_nodelay(true)));
                    // An error ends the connection, which is all that either side needs to know.
                    drop(tokio::io::copy_bidirectional(&mut client, &mut node).await);
                    return;
                }
            }
        });
    }
}
