//! `keyward dev up`: checks the options, and prepares the directory.

use std::path::{Path, PathBuf};

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, Region};
use keyward_terminal::{Failure, shutdown_signal};

use crate::allow::AllowArgs;
use crate::baseline::Baseline;
use crate::directory::{self, Claim};
use crate::node::EmulationArgs;
use crate::publish::PublishArgs;
use crate::s3::{self, S3Servers};
use crate::seed::Seed;
use crate::start::Start;
use crate::ui::ConsoleArgs;
use crate::{DevRegion, DevRegions, NODES_MAX, io_failure, regions, supervisor};

/// The options of `keyward dev up`.
#[derive(Args)]
pub struct UpArgs {
    /// Number of nodes [default: 1, or as in an existing directory]
    #[arg(long, env = "KEYWARD_DEV_NODES", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    nodes: Option<u16>,
    /// Directory for the configuration and the data of all nodes
    #[arg(long, default_value = "keyward-dev", value_name = "DIR")]
    data: PathBuf,
    /// Node N listens on this port + N [default: 7100, or as in an existing directory]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..=65000))]
    port_base: Option<u16>,
    /// Name of the Region
    #[arg(long, env = "KEYWARD_DEV_REGION", default_value = "eu-west-1")]
    region: Region,
    /// Names of several Regions, which are linked with each other
    #[arg(
        long,
        env = "KEYWARD_DEV_REGIONS",
        value_delimiter = ',',
        value_name = "REGION,REGION",
        conflicts_with = "region"
    )]
    regions: Vec<Region>,
    /// Delay changes from other Regions roughly as AWS KMS does: 120 s for a new replica, 60 s
    /// for a moved primary, 5 s for all other changes
    #[arg(long, requires = "regions")]
    aws_like_delays: bool,
    /// Link the Regions narrowly: for the account of --account, and for these keys [default: wide
    /// links]
    #[arg(long, requires = "regions", value_parser = ["replicated", "all"])]
    trust_keys: Option<String>,
    /// How long nodes can use unsealed keys after their roots became unavailable, in seconds
    /// [default: 3600]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    root_grace: Option<u64>,
    /// Account id of the principals that are created
    #[arg(long, env = "KEYWARD_DEV_ACCOUNT", default_value = "111122223333")]
    account: AccountId,
    /// Create the keys, principals and quotas of this file at the first start. It is TOML, or the
    /// seed.yaml of local-kms
    #[arg(long, env = "KEYWARD_DEV_SEED", value_name = "FILE")]
    seed: Option<PathBuf>,
    /// The options for credentials
    #[command(flatten)]
    emulation: EmulationArgs,
    /// The options for issuers, custom key stores and KMIP
    #[command(flatten)]
    allow: AllowArgs,
    /// The options for S3
    #[command(flatten)]
    s3: s3::S3Args,
    /// The options for clients that cannot use `dev env`
    #[command(flatten)]
    publish: PublishArgs,
    /// The options for the web console
    #[command(flatten)]
    ui: ConsoleArgs,
}

impl UpArgs {
    /// Returns the Regions that the directory holds, or else those to create.
    fn regions(&self) -> Result<DevRegions, Failure> {
        let existing = DevRegions::find(&self.data)?;
        let (nodes, port_base) = existing.as_ref().map_or((1, 7100), |it| (it.nodes, it.port_base));
        let is_single = self.regions.is_empty();
        let names = if is_single { std::slice::from_ref(&self.region) } else { &self.regions };
        let requested = DevRegions {
            aws_like_delays: self.aws_like_delays,
            trust_keys: self.trust_keys.clone(),
            root_grace_seconds: self.root_grace,
            is_single,
            ..regions::configure(
                names,
                self.account,
                self.nodes.unwrap_or(nodes),
                self.port_base.unwrap_or(port_base),
            )?
        };
        let Some(existing) = existing else { return Ok(requested) };
        let directory = self.data.display();
        let flags =
            [("--nodes", requested.nodes, nodes), ("--port-base", requested.port_base, port_base)];
        if let Some((flag, _, kept)) =
            flags.iter().find(|(_, new, kept)| existing.ready && new != kept)
        {
            return Err(Failure::usage(format!(
                "{directory} holds a development Region that was created with {flag} {kept}"
            ))
            .next(format!("omit {flag}, or choose another directory with --data")));
        }
        match (existing.is_single, is_single) {
            (true, false) => {
                Err(Failure::new(format!("{directory} holds a single development Region"))
                    .next("choose another directory with --data"))
            }
            (false, true) => Ok(DevRegions {
                nodes: requested.nodes,
                port_base: requested.port_base,
                ..existing
            }),
            _ if !existing.ready => Ok(requested),
            (false, false) if existing.regions != requested.regions => {
                let names = existing.regions.join(", ");
                Err(Failure::usage(format!("{directory} holds the development Regions {names}"))
                    .next("omit --regions, or choose another directory with --data"))
            }
            _ => Ok(existing),
        }
    }
}

/// Removes what an interrupted first start has left.
fn discard(interrupted: &DevRegions, directory: &Path) -> Result<(), Failure> {
    if Baseline::of(directory).is_promised() {
        directory::discard(&directory.join(s3::DIRECTORY))?;
    }
    if interrupted.is_single {
        return DevRegion::read(directory)?.discard();
    }
    (0..interrupted.regions.len()).try_for_each(|at| {
        directory::discard(&directory.join(interrupted.region_config(at)?.region.as_str()))
    })
}

/// Starts the Regions, and runs them until shutdown.
pub(crate) async fn run(args: UpArgs) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    // As process 1 of a container, this process would miss a signal that it does not handle yet.
    let shutdown = shutdown_signal();
    directory::reject_production(&args.data)?;
    let config = args.regions()?;
    let (s3, allowed) = (S3Servers::new(&args.s3, &args.data)?, args.allow.clone().settings()?);
    let seed = args.seed.as_ref().map(|file| Seed::read(file, &config.regions)).transpose()?;
    let configs = (0..config.regions.len())
        .map(|at| config.region_config(at))
        .collect::<Result<Vec<_>, _>>()?;
    configs
        .iter()
        .try_for_each(|region| region.check_ports().and_then(|()| s3.check_port(region)))?;
    for (_, port) in configs.iter().filter(|_| args.allow.kmip).flat_map(|it| it.kmip_ports()) {
        crate::region::check_port(port)?;
    }
    let published = args.publish.bind(&configs).await?;
    let claim = Claim::take(&args.data).await?;

    // Read again under the lock: another `dev up` may have completed them.
    let config = args.regions()?;
    let directory = args.data.canonicalize().map_err(io_failure("find", &args.data))?;
    let baseline = Baseline::of(&directory);
    if config.ready {
        seed.iter().try_for_each(|seed| baseline.check_seed(seed))?;
        baseline.finish_reset()?;
    } else {
        DevRegions::find(&directory)?.iter().try_for_each(|it| discard(it, &directory))?;
        baseline.promise(seed.is_some() || args.publish.control)?;
    }
    config.save(&directory)?;
    let (mut regions, mut authorities) = (Vec::new(), Vec::new());
    for (name, new) in config.regions.iter().zip(configs) {
        let own = config.directory_of(&directory, name);
        let (region, authority) = match config.ready {
            true => (DevRegion::open(&own).inspect(DevRegion::reset_faults)?, None),
            false => DevRegion::create(&own, new).map(|(region, it)| (region, Some(it)))?,
        };
        region.allow(&allowed)?;
        if args.allow.kmip {
            region.serve_kmip()?;
        }
        regions.push(region);
        authorities.push(authority);
    }
    let (ui, emulation) = (args.ui, args.emulation);
    let opens_existing = config.ready && (emulation.any_credentials || args.publish.control);
    let start = Start {
        began,
        claim,
        directory,
        config,
        regions,
        authorities,
        published,
        ui,
        emulation,
        opens_existing,
    };
    supervisor::run(start, s3, seed, shutdown).await
}
