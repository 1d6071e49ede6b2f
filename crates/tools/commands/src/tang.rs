//! `keyward tang`. `tang/names.rs` finds the keys of names, `tang/keys.rs` makes them, and `tang/blocking.rs` disables them.

mod blocking;
mod keys;
mod names;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use ipnet::IpNet;
use keyward_model::Region;
use keyward_relay::Regions;
use keyward_tang::{Name, Settings};
use keyward_terminal::{ConnectArgs, Failure};

use self::keys::Maker;
use crate::upkeep::{Upkeep, start_log, watch_credentials};

/// The options of `keyward tang serve`.
#[derive(Args)]
pub struct ServeArgs {
    /// The address for clevis
    #[arg(long, env = "KEYWARD_TANG_LISTEN", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// The networks of your machines, separated by commas. Required unless --listen is a loopback address
    #[arg(long, env = "KEYWARD_TANG_ALLOW", value_name = "CIDR", value_delimiter = ',', value_parser = parse_network)]
    allow: Vec<IpNet>,
    /// The requests a second that one address may make
    #[arg(long, env = "KEYWARD_TANG_RATE", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Serve this name also at the URL without a name, as another Tang server did
    #[arg(long, env = "KEYWARD_TANG_DEFAULT", value_name = "NAME")]
    default: Option<Name>,
    /// Serve /livez, /readyz and /metrics at this address
    #[arg(long, env = "KEYWARD_TANG_OBSERVE", value_name = "IP:PORT")]
    observe: Option<SocketAddr>,
    /// Neither renew the certificate nor update the CA file, because something else does
    #[arg(long, env = "KEYWARD_TANG_NO_RENEW", value_parser = BoolishValueParser::new())]
    no_renew: bool,
}

fn parse_network(text: &str) -> Result<IpNet, &'static str> {
    let network =
        text.trim().parse().or_else(|_| text.trim().parse::<std::net::IpAddr>().map(IpNet::from));
    network.map_err(|_| "expected a network such as 10.1.0.0/16, or an address")
}

/// The commands of `keyward tang`.
#[derive(Subcommand)]
pub enum TangCommand {
    /// Create the keys for one machine, or for one group
    #[command(after_help = "Example:\n  keyward tang add db-1")]
    Add {
        /// The name in its URL
        name: Name,
    },
    /// Serve each name to clevis, at http://IP:PORT/NAME
    #[command(after_help = "Example:
  keyward tang serve --listen 10.0.0.20:7500 --allow 10.1.0.0/16 --cert tang.pem --key tang.key

Only IAM users with the path /tang/ can use the keys, so pass the certificate of one. The server runs until it is
stopped, and logs to standard error.")]
    Serve(Box<ServeArgs>),
    /// List the names, with their states, their thumbprints, and their last unlocks in this Region
    #[command(after_help = "Example:\n  keyward tang list")]
    List,
    /// Block a name: disable its current and former keys, in every Region
    #[command(after_help = "Example:\n  keyward tang disable db-1")]
    Disable {
        /// The name
        name: Name,
    },
    /// Enable the keys that `tang disable` has disabled, in every Region
    #[command(after_help = "Example:\n  keyward tang enable db-1")]
    Enable {
        /// The name
        name: Name,
    },
    /// Advertise new keys. Volumes that were bound earlier still open
    #[command(after_help = "Example:\n  keyward tang rotate db-1")]
    Rotate {
        /// The name
        name: Name,
    },
    /// Let the servers of a linked Region serve a name too
    #[command(after_help = "Example:\n  keyward tang replicate db-1 eu-west-1")]
    Replicate {
        /// The name
        name: Name,
        /// The other Region
        region: Region,
    },
    /// Take over the keys of another Tang server, so that its volumes open as they are
    #[command(after_help = "Example:\n  keyward tang import old /var/lib/tang")]
    Import {
        /// The name for these keys
        name: Name,
        /// The directory with that server's .jwk files
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// Do not ask this linked Region whether it has blocked the keys, for example because it is lost
        #[arg(long, value_name = "REGION")]
        without_region: Vec<keyward_model::Region>,
    },
}

impl TangCommand {
    pub(crate) async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        match self {
            Self::Serve(args) => args.run(connect).await,
            Self::List => names::list(connect).await,
            Self::Disable { name } => blocking::set_enabled(connect, &name, false).await,
            Self::Enable { name } => blocking::set_enabled(connect, &name, true).await,
            Self::Add { name } => Maker::new(connect, name).await?.add().await,
            Self::Rotate { name } => Maker::new(connect, name).await?.rotate().await,
            Self::Replicate { name, region } => {
                Maker::new(connect, name).await?.replicate(&region).await
            }
            Self::Import { name, directory, without_region } => {
                let files = keys::read_files(&directory)?;
                Maker::new(connect, name).await?.import(&files, &without_region).await
            }
        }
    }
}

impl ServeArgs {
    async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let stop = keyward_terminal::shutdown_signal();
        let Self { listen, mut allow, rate, default, observe, no_renew } = self;
        if allow.is_empty() {
            if !listen.ip().is_loopback() {
                return Err(Failure::usage(
                    "Tang authenticates nobody, so whoever reaches it can open a stolen disk",
                )
                .next(
                    "name the networks of your machines with --allow, or in KEYWARD_TANG_ALLOW",
                ));
            }
            allow.extend(["127.0.0.0/8", "::1"].into_iter().flat_map(parse_network));
        }
        let connect = ConnectArgs { operator_cert: None, operator_key: None, ..connect.clone() };
        let config = connect.config()?;
        let regions = Arc::new(Regions::new(std::slice::from_ref(&config))?);
        start_log(&connect);
        let settings = Settings { listen, allowed: allow, rate, default, observe };
        let upkeep = if no_renew { Upkeep::Nothing } else { Upkeep::AuthorityAndCertificate };
        tokio::select! {
            biased;
            result = keyward_tang::serve(settings, Arc::clone(&regions), stop) => result,
            () = watch_credentials(&regions, 0, connect, config, upkeep) => unreachable!("the watch never ends"),
        }
    }
}
