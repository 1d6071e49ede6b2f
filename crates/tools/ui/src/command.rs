//! `keyward ui`.

use std::net::SocketAddr;

use clap::Args;
use keyward_env::LocalBoxFuture;
use keyward_terminal::output::{self, Format};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::json;

use crate::{Reach, Server};

const DEFAULT_PORT: u16 = 7080;

/// The options of `keyward ui`.
#[derive(Args)]
#[command(after_help = "Examples:
  keyward ui                             prints an address to open in your browser
  keyward ui --listen 127.0.0.1:8080
  ssh -L 7080:127.0.0.1:7080 HOST        reaches a console that runs on another machine

The console calls the Region with your credentials: those of --cert, of --operator-cert, or both.
The address signs in one browser. Ctrl-C stops the console.")]
pub struct UiArgs {
    /// Loopback address of the console; the port 0 chooses a free one [default: 127.0.0.1:7080, or
    /// a free port if that is in use]
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
}

/// Serves the console until `shutdown` completes.
pub fn run<'a>(
    args: UiArgs,
    connect: &'a ConnectArgs,
    shutdown: impl Future<Output = ()> + 'a,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        output::check_secret_output()?;
        let server = match args.listen {
            Some(address) => Server::bind(address, Reach::ThisMachine, connect).await?,
            None => Server::bind_near(DEFAULT_PORT, Reach::ThisMachine, connect).await?,
        };
        let format = connect.output;
        let text = move |address: &str| match format {
            Format::Json => json!({ "Address": address }).to_string(),
            Format::Table => format!("Open this address. It works once:\n  {address}"),
        };
        output::print_secret(&text(&server.new_address()), "start the console again")?;
        let serving = server.serve(Box::new(move |address| {
            // A closed terminal is no reason to end the sessions that exist.
            drop(output::write(format!("{}\n", text(address)).as_bytes()));
        }));
        tokio::select! {
            () = serving => {}
            () = shutdown => {}
        }
        Ok(())
    })
}
