//! `keyward dev up --regions`: several Regions on this machine. The supervisor links them through
//! its own proxies, so that links can be cut and slowed down without root privileges.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use keyward_commands::{add_region, peer_bundle};
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, Region};
use keyward_node::shutdown_signal;
use keyward_terminal::Failure;
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use super::directory::{self, Claim};
use super::fault::{self, RequestedFaults};
use super::proxy::{self, LinkCondition};
use super::s3::S3Servers;
use super::{
    DevRegion, DevRegionConfig, Fleet, POLL_INTERVAL, READY_TIMEOUT, RESTART_DELAY, io_failure,
    print_status, retry,
};

/// The maximum number of Regions on one machine.
pub const REGIONS_MAX: usize = 5;
/// The number of ports for the nodes of a Region.
const PORTS_PER_REGION: u16 = 20;
/// The distance from the first port to the ports of the proxies.
const PROXY_OFFSET: u16 = 200;
/// The number of ports for the proxies of a link.
const PORTS_PER_LINK: u16 = 10;
/// The interval between reads of the requested faults.
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Several development Regions, as saved in `regions.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevRegions {
    /// The names of the Regions.
    pub regions: Vec<String>,
    /// The account of the principals.
    pub account: String,
    /// The number of nodes in each Region.
    pub nodes: u16,
    /// Node N of the first Region listens on this port + N.
    pub port_base: u16,
    /// Whether changes from other Regions are delayed roughly as with AWS KMS.
    #[serde(default)]
    pub aws_like_delays: bool,
    /// How long nodes can use unsealed keys after their roots became unavailable, in seconds.
    #[serde(default)]
    pub root_grace_seconds: Option<u64>,
    /// The keys that narrow links name, for the account of the principals. `None` for wide links.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trust_keys: Option<String>,
    /// Whether the Regions are complete: created and linked.
    pub ready: bool,
}

impl DevRegions {
    fn path(directory: &Path) -> PathBuf {
        directory.join("regions.json")
    }

    /// Returns whether a directory holds several Regions.
    pub fn is_in(directory: &Path) -> bool {
        Self::path(directory).exists()
    }

    /// Reads the configuration in a directory.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let path = Self::path(directory);
        let text = fs::read_to_string(&path).map_err(|_| {
            Failure::new(format!("{} holds no development Regions", directory.display())).next(
                format!(
                    "keyward dev up --regions eu-west-1,us-east-1 --nodes 3 --data {}",
                    directory.display()
                ),
            )
        })?;
        serde_json::from_str(&text).map_err(|e| Failure::new(format!("{}: {e}", path.display())))
    }

    fn save(&self, directory: &Path) -> Result<(), Failure> {
        let path = Self::path(directory);
        let text = serde_json::to_string_pretty(self).map_err(|e| Failure::new(e.to_string()))?;
        keyward_terminal::replace_file(&path, text.as_bytes()).map_err(io_failure("write", &path))
    }

    /// Opens one of the Regions.
    pub fn region(&self, directory: &Path, region: &str) -> Result<DevRegion, Failure> {
        if self.regions.iter().all(|known| known != region) {
            return Err(Failure::usage(format!(
                "{} has no Region {region}: its Regions are {}",
                directory.display(),
                self.regions.join(", ")
            )));
        }
        if !self.ready {
            return Err(directory::incomplete(directory));
        }
        DevRegion::open(&directory.join(region))
    }

    fn region_config(&self, at: usize) -> Result<DevRegionConfig, Failure> {
        let parse = |e: keyward_model::ParseIdError| Failure::new(e.to_string());
        Ok(DevRegionConfig {
            region: self.regions[at].parse().map_err(parse)?,
            account: self.account.parse().map_err(parse)?,
            nodes: self.nodes,
            port_base: self.port_base + PORTS_PER_REGION * u16::try_from(at).unwrap_or(0),
            aws_like_delays: self.aws_like_delays,
            root_grace_seconds: self.root_grace_seconds,
            ready: false,
        })
    }

    /// Returns the ports on which Region `from` reaches the nodes of Region `to`.
    fn proxy_ports(&self, from: usize, to: usize) -> Vec<u16> {
        let link = u16::try_from(from * REGIONS_MAX + to).unwrap_or(0);
        let first = self.port_base + PROXY_OFFSET + PORTS_PER_LINK * link;
        (1..=self.nodes).map(|node| first + node).collect()
    }
}

/// Returns new Regions with these options.
pub fn configure(
    regions: &[Region],
    account: AccountId,
    nodes: u16,
    port_base: u16,
) -> Result<DevRegions, Failure> {
    let names: BTreeSet<&Region> = regions.iter().collect();
    if names.len() < regions.len() {
        return Err(Failure::usage(
            "--regions names a Region twice: Regions of the same name cannot be linked",
        ));
    }
    if !(1..=REGIONS_MAX).contains(&regions.len()) {
        return Err(Failure::usage(format!(
            "--regions names {} Regions, but one machine runs 1 to {REGIONS_MAX}",
            regions.len()
        )));
    }
    Ok(DevRegions {
        regions: regions.iter().map(ToString::to_string).collect(),
        account: account.to_string(),
        nodes,
        port_base,
        aws_like_delays: false,
        root_grace_seconds: None,
        trust_keys: None,
        ready: false,
    })
}

struct Supervisor {
    directory: PathBuf,
    config: DevRegions,
    dev_regions: Vec<DevRegion>,
    fleets: Vec<Fleet>,
    /// The condition of each link in one direction, by the indexes of the two Regions.
    conditions: Arc<RwLock<BTreeMap<(usize, usize), LinkCondition>>>,
}

/// Starts the Regions and supervises them until shutdown.
pub(super) async fn up(
    requested: DevRegions,
    directory: &Path,
    mut s3: S3Servers,
    ui: crate::ui::ConsoleArgs,
    allowed: &crate::allow::Allowed,
) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    let shutdown = shutdown_signal();
    let existing = || DevRegions::is_in(directory).then(|| DevRegions::open(directory)).transpose();
    let config = if let Some(config) = existing()?.filter(|config| config.ready) {
        if config.regions != requested.regions {
            let (directory, existing) = (directory.display(), config.regions.join(", "));
            return Err(Failure::usage(format!(
                "{directory} holds the development Regions {existing}"
            ))
            .next("omit --regions, or choose another directory with --data"));
        }
        config
    } else if directory.join("dev.json").exists() {
        return Err(Failure::new(format!(
            "{} holds a single development Region",
            directory.display()
        ))
        .next("choose another directory with --data"));
    } else {
        DevRegions { ready: false, ..requested }
    };
    for at in 0..config.regions.len() {
        let region = config.region_config(at)?;
        region.check_ports()?;
        s3.check_port(&region)?;
    }
    let mut claim = Claim::take(directory).await?;
    // Read again under the lock: another `dev up` may have completed them.
    let config = match existing()? {
        Some(complete) if complete.ready => complete,
        Some(interrupted) => {
            for at in 0..interrupted.regions.len() {
                let region = interrupted.region_config(at)?.region;
                directory::discard(&directory.join(region.as_str()))?;
            }
            config
        }
        None => config,
    };
    let directory = directory.canonicalize().map_err(io_failure("find", directory))?;
    config.save(&directory)?;
    let (mut dev_regions, mut authorities) = (Vec::new(), Vec::new());
    for (at, region) in config.regions.iter().enumerate() {
        let region_directory = directory.join(region);
        if config.ready {
            dev_regions.push(DevRegion::open(&region_directory)?);
            authorities.push(None);
        } else {
            let (dev_region, authority) =
                DevRegion::create(&region_directory, config.region_config(at)?)?;
            dev_regions.push(dev_region);
            authorities.push(Some(authority));
        }
    }
    dev_regions.iter().for_each(DevRegion::reset_faults);
    dev_regions.iter().try_for_each(|region| region.allow(allowed))?;
    let fleets = dev_regions.iter().map(Fleet::new).collect::<Result<Vec<_>, _>>()?;
    let mut up = Supervisor { directory, config, dev_regions, fleets, conditions: Arc::default() };
    let result = tokio::select! {
        () = shutdown => Ok(()),
        result = async {
            up.listen().await?;
            up.start(authorities).await?;
            up.link().await?;
            s3.start(&up.dev_regions).await?;
            let consoles = ui.start(&up.dev_regions).await?;
            fault::confirm(&up.directory, &RequestedFaults::default())?;
            claim.set_started();
            up.print_ready(began, &s3, &consoles);
            tokio::select! {
                failure = up.supervise() => Err(failure),
                failure = s3.supervise() => Err(failure),
            }
        } => result,
    };
    print_status("stopping");
    fault::clear(&up.directory);
    up.dev_regions.iter().for_each(DevRegion::reset_faults);
    for (fleet, node) in
        up.fleets.iter().flat_map(|fleet| (1..=up.config.nodes).map(move |node| (fleet, node)))
    {
        fleet.allow_file_growth(node, true);
    }
    for fleet in &mut up.fleets {
        fleet.signal_all(rustix::process::Signal::CONT);
    }
    s3.stop().await;
    for fleet in &mut up.fleets {
        fleet.stop_all().await;
    }
    result
}

impl Supervisor {
    /// Starts the proxies between the Regions.
    async fn listen(&self) -> Result<(), Failure> {
        let count = self.config.regions.len();
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            if from == to {
                continue;
            }
            for (node, port) in (1..).zip(self.config.proxy_ports(from, to)) {
                let listener = TcpListener::bind(("127.0.0.1", port)).await.map_err(|error| {
                    Failure::new(format!("cannot use port {port}: {error}")).next(
                        "stop the process that uses it, or choose other ports with --port-base",
                    )
                })?;
                let target = self.dev_regions[to].endpoint(node);
                let conditions = Arc::clone(&self.conditions);
                let condition =
                    move |from, to| conditions.read().get(&(from, to)).copied().unwrap_or_default();
                let to_target = {
                    let condition = condition.clone();
                    move || condition(from, to)
                };
                let to_client = move || condition(to, from);
                RealEnv.spawn(proxy::serve(listener, target, to_target, to_client));
            }
        }
        Ok(())
    }

    async fn start(
        &mut self,
        authorities: Vec<Option<keyward_authority::Authority>>,
    ) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        for fleet in &mut self.fleets {
            for node in 1..=self.config.nodes {
                fleet.start(node)?;
            }
        }
        for fleet in &mut self.fleets {
            for node in 1..=self.config.nodes {
                fleet.wait_until_listening(node, end).await?;
            }
        }
        let initialization =
            self.dev_regions.iter_mut().zip(&authorities).map(async |(dev_region, authority)| {
                match authority {
                    Some(authority) => dev_region.bootstrap(authority).await,
                    None => Ok(()),
                }
            });
        for result in futures_util::future::join_all(initialization).await {
            result?;
        }
        for dev_region in &self.dev_regions {
            dev_region.wait_serving(RealEnv.boot_now() + READY_TIMEOUT).await?;
            dev_region.wait_certificates().await?;
        }
        Ok(())
    }

    /// Makes every Region approve every other one.
    async fn link(&mut self) -> Result<(), Failure> {
        if self.config.ready {
            return Ok(());
        }
        let timeout = Duration::from_secs(20);
        let mut clients = Vec::new();
        let mut bundles = Vec::new();
        for dev_region in &self.dev_regions {
            let client = dev_region.client("operator", &[], timeout)?;
            let response = retry::repeat(async || peer_bundle(&client).await).await?;
            bundles.push(response.peer_bundle.unwrap_or_default());
            clients.push(client);
        }
        for (from, client) in clients.iter().enumerate() {
            for (to, bundle) in bundles.iter().enumerate().filter(|(to, _)| *to != from) {
                let mut bundle = bundle.clone();
                bundle.endpoints = self
                    .config
                    .proxy_ports(from, to)
                    .into_iter()
                    .map(|port| format!("127.0.0.1:{port}"))
                    .collect();
                let accounts = vec![self.config.account.clone()];
                let trust = self.config.trust_keys.clone();
                let trust = trust.map(|keys| keyward_proto::v1::LinkTrust { accounts, keys });
                retry::create(async || add_region(client, bundle.clone(), trust.clone()).await)
                    .await?;
            }
        }
        // Each Region has created one access key, which must work in all of them.
        for dev_region in &self.dev_regions {
            dev_region.wait_access_keys(None, self.dev_regions.len()).await?;
        }
        self.config.ready = true;
        self.config.save(&self.directory)
    }

    fn print_ready(&self, began: Duration, s3: &S3Servers, consoles: &str) {
        let took = (RealEnv.boot_now() - began).as_secs_f64();
        let data = self.directory.display();
        let first = &self.config.regions[0];
        let mut text = format!(
            "{} Regions are up and linked: {} node(s) each, ready in {took:.1} s\n",
            self.config.regions.len(),
            self.config.nodes
        );
        for dev_region in &self.dev_regions {
            text.push_str(&format!(
                "  {:16} {}{}\n",
                dev_region.config.region,
                dev_region.endpoints().join(" "),
                s3.url(&dev_region.config).map(|url| format!("  S3 {url}")).unwrap_or_default()
            ));
        }
        text.push_str(&format!(
            "\n{consoles}In another terminal:\n  eval \"$(keyward dev env --data {data} --region \
             {first})\"\n  keyward key create --multi-region\n  keyward key replicate KEY_ID {}\n  \
             keyward dev fault --help       cut links, kill nodes, fill disks\n\nCtrl-C stops them \
             and keeps their data.",
            self.config.regions.last().map_or("", String::as_str)
        ));
        print_status(&text);
    }

    /// Starts nodes again that have exited, and applies the requested faults. Returns if a start
    /// fails.
    async fn supervise(&mut self) -> Failure {
        let mut active = RequestedFaults::default();
        let mut exited_at: BTreeMap<(usize, u16), Duration> = BTreeMap::new();
        loop {
            let requested = fault::requested(&self.directory);
            if requested != active {
                self.apply_faults(&active, &requested).await;
                active = requested;
                if let Err(failure) = fault::confirm(&self.directory, &active) {
                    print_status(&failure.to_string());
                }
            }
            for (at, fleet) in self.fleets.iter_mut().enumerate() {
                for node in 1..=self.config.nodes {
                    let name = fault::FaultTarget::node(&self.config.regions[at], node);
                    if active.is_down(&name) {
                        continue;
                    }
                    // Applied each time, because a node that was started again has no limit yet.
                    if active.is_full(&name) {
                        fleet.allow_file_growth(node, false);
                    }
                    let now = RealEnv.boot_now();
                    match (fleet.status_before_restart(node), exited_at.get(&(at, node))) {
                        (Some(why), None) => {
                            print_status(&format!("{name} exited ({why}); starting it again"));
                            exited_at.insert((at, node), now);
                        }
                        (Some(_), Some(since))
                            if now - *since >= RESTART_DELAY || fleet.has_other_binary(node) =>
                        {
                            exited_at.remove(&(at, node));
                            if let Err(failure) = fleet.start(node) {
                                return failure;
                            }
                        }
                        (Some(_), Some(_)) => {}
                        (None, _) => drop(exited_at.remove(&(at, node))),
                    }
                }
            }
            RealEnv.sleep(FAULT_POLL_INTERVAL.max(POLL_INTERVAL)).await;
        }
    }

    async fn apply_faults(&mut self, before: &RequestedFaults, requested: &RequestedFaults) {
        let at = |name: &str| self.config.regions.iter().position(|region| region == name);
        let mut conditions = BTreeMap::new();
        for link in &requested.links {
            if let (Some(from), Some(to)) = (at(&link.from), at(&link.to)) {
                let (cut, delay) = (link.cut, Duration::from_millis(link.delay_ms));
                conditions.insert((from, to), LinkCondition { cut, delay, loss_permille: 0 });
            }
        }
        *self.conditions.write() = conditions;
        for (number, fleet) in self.fleets.iter_mut().enumerate() {
            let dev_region = &self.dev_regions[number];
            let isolated = |faults: &RequestedFaults| -> Vec<u16> {
                let target = |node| fault::FaultTarget::node(&self.config.regions[number], node);
                (1..=self.config.nodes).filter(|node| faults.is_isolated(&target(*node))).collect()
            };
            if isolated(before) != isolated(requested)
                && let Err(failure) = dev_region.isolate(&isolated(requested))
            {
                print_status(&failure.to_string());
            }
            for node in 1..=self.config.nodes {
                let name = fault::FaultTarget::node(&self.config.regions[number], node);
                let (was_paused, paused) = (before.is_paused(&name), requested.is_paused(&name));
                if was_paused != paused {
                    fleet.signal(
                        node,
                        if paused {
                            rustix::process::Signal::STOP
                        } else {
                            rustix::process::Signal::CONT
                        },
                    );
                }
                if before.is_full(&name) && !requested.is_full(&name) {
                    fleet.allow_file_growth(node, true);
                }
                if before.is_root_unavailable(&name) != requested.is_root_unavailable(&name)
                    && let Err(failure) =
                        dev_region.move_root(node, requested.is_root_unavailable(&name))
                {
                    print_status(&failure.to_string());
                }
                if before.skew_of(&name) != requested.skew_of(&name) {
                    let file = self.dev_regions[number].skew_file(node);
                    let text = requested.skew_of(&name).to_string();
                    if let Err(failure) = fs::write(&file, text).map_err(io_failure("write", &file))
                    {
                        print_status(&failure.to_string());
                    }
                }
                let killed = requested.kills_of(&name) > before.kills_of(&name);
                let (was_down, down) = (before.is_down(&name), requested.is_down(&name));
                let result = match (was_down, down) {
                    (false, true) => fleet.kill(node).await,
                    (true, false) => fleet.start(node),
                    _ if requested.restarts_of(&name) > before.restarts_of(&name) => {
                        fleet.signal(node, rustix::process::Signal::TERM);
                        Ok(())
                    }
                    // The supervisor starts it again, like any node that has exited.
                    _ if killed => {
                        fleet.signal(node, rustix::process::Signal::KILL);
                        Ok(())
                    }
                    _ => Ok(()),
                };
                let result = match requested.losses_of(&name) > before.losses_of(&name) {
                    true if requested.is_destroyed(&name) => {
                        result.and_then(|()| dev_region.destroy(node))
                    }
                    true => result.and_then(|()| dev_region.lose_disk(node)),
                    false => result,
                };
                if let Err(failure) = result {
                    print_status(&failure.to_string());
                }
            }
        }
    }
}
