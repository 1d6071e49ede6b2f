//! `keyward dev up --s3`: a process of `keyward-s3` for each Region. Their files are in `DIR/s3`.

mod server;
mod setup;

use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::join_all;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;

use super::region::check_port;
use super::{AWS_OFFSET, DevRegion, DevRegionConfig, POLL_INTERVAL, fault, io_failure};
use server::Server;

pub(super) use server::{ExecArgs, exec};

/// The name of the S3 server's binary.
const PROGRAM: &str = "keyward-s3";
/// The directory of all S3 servers, in the directory of `dev up`.
pub(crate) const DIRECTORY: &str = "s3";

/// The options of `keyward dev up` for S3.
#[derive(Args)]
pub struct S3Args {
    /// Also start an S3 server in each Region, now and at every later start
    #[arg(long, env = "KEYWARD_DEV_S3")]
    s3: bool,
    /// How long an S3 server caches a requester's Bucket Key [default: 300, or as in an existing
    /// directory]
    #[arg(long, requires = "s3", value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..=3600))]
    bucket_key_seconds: Option<u32>,
}

/// The S3 servers of all Regions. There are none without `--s3`.
pub(super) struct S3Servers {
    /// The directory of `dev up`.
    directory: PathBuf,
    /// `None` without `--s3`.
    program: Option<PathBuf>,
    bucket_key_seconds: Option<u32>,
    servers: Vec<Server>,
}

impl S3Servers {
    /// Finds the binary, if it is needed. Creates and starts nothing.
    pub fn new(args: &S3Args, directory: &Path) -> Result<Self, Failure> {
        let is_enabled = args.s3 || setup::authority_file(&directory.join(DIRECTORY)).exists();
        Ok(Self {
            directory: directory.to_owned(),
            program: is_enabled.then(find_program).transpose()?,
            bucket_key_seconds: args.bucket_key_seconds,
            servers: Vec::new(),
        })
    }

    /// Fails if the port of a Region's server is in use.
    pub fn check_port(&self, region: &DevRegionConfig) -> Result<(), Failure> {
        self.program.as_ref().map_or(Ok(()), |_| check_port(port(region)))
    }

    /// Completes the setup, and starts the servers. The Regions must be serving and linked.
    pub async fn start(&mut self, regions: &[DevRegion]) -> Result<(), Failure> {
        let Some(program) = &self.program else { return Ok(()) };
        let directory = self.directory.join(DIRECTORY);
        setup::run(&directory, regions, self.bucket_key_seconds).await?;
        for DevRegion { config, .. } in regions {
            let own_directory = directory.join(config.region.as_str());
            self.servers.push(Server::start(program, own_directory, config)?);
        }
        join_all(self.servers.iter_mut().map(Server::wait_until_listening))
            .await
            .into_iter()
            .collect()
    }

    /// Returns the port of a Region's server, if it has one.
    pub fn port(&self, region: &DevRegionConfig) -> Option<u16> {
        self.program.as_ref().map(|_| port(region))
    }

    /// Returns the URL of a Region's server, if it has one.
    pub fn url(&self, region: &DevRegionConfig) -> Option<String> {
        self.program.as_ref().map(|_| url(region))
    }

    /// Starts servers again that have exited, and applies the faults of whole Regions. Returns if a
    /// start fails.
    pub async fn supervise(&mut self) -> Failure {
        if self.servers.is_empty() {
            return std::future::pending().await;
        }
        let mut before = fault::RequestedFaults::default();
        loop {
            let requested = fault::requested(&self.directory);
            for server in &mut self.servers {
                if let Err(failure) = server.supervise(&before, &requested).await {
                    return failure;
                }
            }
            before = requested;
            RealEnv.sleep(POLL_INTERVAL * 4).await;
        }
    }

    /// Stops all servers gracefully.
    pub async fn stop(&mut self) {
        join_all(self.servers.iter_mut().map(Server::stop)).await;
        self.servers.clear();
    }
}

/// Returns the environment variables that connect AWS SDKs to a Region's S3 server, if it has one.
pub(super) fn environment(
    directory: &Path,
    region: &DevRegionConfig,
) -> Result<Vec<(&'static str, String)>, Failure> {
    let authority = setup::authority_file(&directory.join(DIRECTORY));
    if !authority.exists() {
        return Ok(Vec::new());
    }
    let authority = authority.canonicalize().map_err(io_failure("find", &authority))?;
    Ok(vec![
        ("AWS_ENDPOINT_URL_S3", url(region)),
        ("AWS_CA_BUNDLE", authority.display().to_string()),
    ])
}

/// Returns the port just below the nodes' ports for AWS's protocols.
fn port(region: &DevRegionConfig) -> u16 {
    region.port_base + AWS_OFFSET
}

fn address(region: &DevRegionConfig) -> String {
    format!("127.0.0.1:{}", port(region))
}

/// The URL has an IP address, because SDKs then choose path-style addressing.
fn url(region: &DevRegionConfig) -> String {
    format!("https://{}", address(region))
}

/// Looks for the binary next to this program, and then in `PATH`.
fn find_program() -> Result<PathBuf, Failure> {
    let sibling = super::fleet::this_program()?.with_file_name(PROGRAM);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).filter(|directory| directory.is_absolute());
    std::iter::once(sibling.clone())
        .chain(in_path.map(|directory| directory.join(PROGRAM)))
        .find(|program| program.is_file())
        .ok_or_else(|| {
            Failure::new(format!("cannot find {PROGRAM} at {} or in PATH", sibling.display())).next(
                "install both programs in the same directory: `make build` builds both, and \
                 `cargo install` takes both names",
            )
        })
}
