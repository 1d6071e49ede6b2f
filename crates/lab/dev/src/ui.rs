//! The web consoles of `keyward dev up`, one for each Region. They run in the supervisor, with the
//! credentials of `keyward dev env`.

use std::net::SocketAddr;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_terminal::output::{Format, errln};
use keyward_terminal::{ConnectArgs, Failure, SessionArgs};
use keyward_ui::{Reach, Server};

use super::{DevRegion, OBSERVE_OFFSET, print_status};

/// The options of `keyward dev up` for the web console.
#[derive(Args, Clone, Copy)]
pub struct ConsoleArgs {
    /// Address of the web console; it need not be a loopback address. With several Regions, that
    /// of the first [default: 127.0.0.1 and --port-base + 100, or a free port if that is in use]
    #[arg(long, value_name = "ADDRESS:PORT")]
    ui_listen: Option<SocketAddr>,
    /// Start no web console
    #[arg(long, conflicts_with = "ui_listen")]
    no_ui: bool,
}

impl ConsoleArgs {
    /// Starts the consoles, and returns a line with the address of each. Fails only if that of
    /// `--ui-listen` cannot start.
    pub(super) async fn start(self, regions: &[DevRegion]) -> Result<String, Failure> {
        let mut lines = String::new();
        for (index, region) in regions.iter().enumerate().filter(|_| !self.no_ui) {
            let (connect, port) = (connect(region), region.config.port_base + OBSERVE_OFFSET);
            let server = match self.ui_listen.filter(|_| index == 0) {
                Some(address) => Ok(Server::bind(address, Reach::PublishedPort, &connect).await?),
                None => Server::bind_near(port, Reach::PublishedPort, &connect).await,
            };
            let label =
                format!("Web console of {} (the address works once):", region.config.region);
            match server {
                Ok(server) => {
                    lines += &format!("{label}\n  {}\n", server.new_address());
                    let announce =
                        move |address: &str| print_status(&format!("{label}\n  {address}"));
                    RealEnv.spawn(server.serve(Box::new(announce)));
                }
                Err(failure) => errln!("warning: there is no web console: {failure}"),
            }
        }
        if let Some(address) = self.ui_listen.filter(|address| !address.ip().is_loopback()) {
            errln!(
                "warning: the web console at {address} has no TLS: the network can take it over"
            );
        }
        Ok(if lines.is_empty() { lines } else { lines + "\n" })
    }
}

fn connect(region: &DevRegion) -> ConnectArgs {
    let file = |name| Some(region.pki(name));
    ConnectArgs {
        endpoint: region.endpoints(),
        ca: file("ca.pem"),
        cert: file("dev.pem"),
        key: file("dev.key"),
        operator_cert: file("operator.pem"),
        operator_key: file("operator.key"),
        timeout: 10,
        output: Format::Table,
        session: SessionArgs::default(),
    }
}
