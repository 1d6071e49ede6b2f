//! Runs each node as a process, applies faults, and resets the Regions. It links them through its own
//! proxies, so that links can be cut and slowed down without root privileges.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use parking_lot::RwLock;
use tokio::net::TcpListener;

use crate::baseline::Baseline;
use crate::fault::{self, RequestedFaults};
use crate::proxy::{self, LinkCondition};
use crate::s3::S3Servers;
use crate::seed::Seed;
use crate::start::Start;
use crate::{
    DevRegion, Fleet, POLL_INTERVAL, READY_TIMEOUT, RESTART_DELAY, io_failure, print_status,
};

/// The interval between reads of the requested faults.
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Supervisor {
    start: Start,
    fleets: Vec<Fleet>,
    /// The condition of each link in one direction, by the indexes of the two Regions.
    conditions: Arc<RwLock<BTreeMap<(usize, usize), LinkCondition>>>,
}

/// Starts the Regions and supervises them until shutdown.
pub(crate) async fn run(
    start: Start,
    mut s3: S3Servers,
    seed: Option<Seed>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let mut fleets = start.regions.iter().map(Fleet::new).collect::<Result<Vec<_>, _>>()?;
    fleets.iter_mut().for_each(|fleet| fleet.emulation = start.emulation);
    let mut up = Supervisor { start, fleets, conditions: Arc::default() };
    let result = tokio::select! {
        () = shutdown => Ok(()),
        result = up.serve(&mut s3, seed) => result,
    };
    print_status("stopping");
    fault::clear(&up.start.directory);
    up.stop(&mut s3).await;
    result
}

impl Supervisor {
    async fn serve(&mut self, s3: &mut S3Servers, seed: Option<Seed>) -> Result<(), Failure> {
        fault::clear_leftovers(&self.start.directory);
        // A reset that the last supervisor has left undone must not happen now.
        let mut active =
            RequestedFaults::after_resets(fault::requested(&self.start.directory).resets);
        self.listen().await?;
        self.start_processes(s3).await?;
        if self.start.opens_existing {
            self.start.reject_outside_links().await?;
        }
        let baseline = Baseline::of(&self.start.directory);
        if baseline.is_promised() {
            self.wait_admitted().await?;
            if let Some(seed) = &seed {
                seed.plant(&self.start.regions).await?;
            }
            self.stop(s3).await;
            baseline.save(&self.start.regions, seed.as_ref())?;
            self.start_processes(s3).await?;
            self.wait_admitted().await?;
        }
        fault::confirm(&self.start.directory, &active)?;
        self.start.announce(s3).await?;
        loop {
            active = tokio::select! {
                resets = self.supervise(active) => RequestedFaults::after_resets(resets?),
                failure = s3.supervise() => return Err(failure),
            };
            self.reset(s3, &baseline).await?;
            fault::confirm(&self.start.directory, &active)?;
        }
    }

    async fn start_processes(&mut self, s3: &mut S3Servers) -> Result<(), Failure> {
        join_all(self.fleets.iter_mut().map(Fleet::start_all))
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let exited = async {
            loop {
                self.fleets.iter_mut().try_for_each(Fleet::check_running)?;
                RealEnv.sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            created = self.start.create() => created,
            failed = exited => failed,
        }?;
        s3.start(&self.start.regions).await
    }

    async fn wait_admitted(&self) -> Result<(), Failure> {
        for region in self.start.regions.iter().filter(|_| self.fleets.len() > 1) {
            region.wait_admitted(RealEnv.boot_now() + READY_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Ends all faults, and stops all processes gracefully.
    async fn stop(&mut self, s3: &mut S3Servers) {
        self.start.regions.iter().for_each(DevRegion::reset_faults);
        for fleet in &self.fleets {
            (1..=self.start.config.nodes).for_each(|node| fleet.allow_file_growth(node, true));
            fleet.signal_all(rustix::process::Signal::CONT);
        }
        s3.stop().await;
        for fleet in &mut self.fleets {
            fleet.stop_all().await;
        }
    }

    async fn reset(&mut self, s3: &mut S3Servers, baseline: &Baseline) -> Result<(), Failure> {
        for fleet in &self.fleets {
            fleet.signal_all(rustix::process::Signal::KILL);
        }
        self.stop(s3).await;
        self.conditions.write().clear();
        baseline.reset()?;
        self.start_processes(s3).await?;
        self.wait_admitted().await
    }

    /// Starts the proxies between the Regions.
    async fn listen(&self) -> Result<(), Failure> {
        let count = self.start.config.regions.len();
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            if from == to {
                continue;
            }
            for (node, port) in (1..).zip(self.start.config.proxy_ports(from, to)) {
                let listener = TcpListener::bind(("127.0.0.1", port)).await.map_err(|error| {
                    Failure::new(format!("cannot use port {port}: {error}")).next(
                        "stop the process that uses it, or choose other ports with --port-base",
                    )
                })?;
                let target = self.start.regions[to].endpoint(node);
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

    /// Starts nodes again that have exited, and applies the requested faults. Returns the number of
    /// resets once another one is requested.
    async fn supervise(&mut self, mut active: RequestedFaults) -> Result<u64, Failure> {
        let mut exited_at: BTreeMap<(usize, u16), Duration> = BTreeMap::new();
        loop {
            let requested = fault::requested(&self.start.directory);
            if requested.resets > active.resets {
                return Ok(requested.resets);
            }
            if requested != active {
                self.apply_faults(&active, &requested).await;
                active = requested;
                if let Err(failure) = fault::confirm(&self.start.directory, &active) {
                    print_status(&failure.to_string());
                }
            }
            for (at, fleet) in self.fleets.iter_mut().enumerate() {
                for node in 1..=self.start.config.nodes {
                    let name = fault::FaultTarget::node(&self.start.config.regions[at], node);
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
                            fleet.start(node)?;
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
        let at = |name: &str| self.start.config.regions.iter().position(|region| region == name);
        let mut conditions = BTreeMap::new();
        for link in &requested.links {
            if let (Some(from), Some(to)) = (at(&link.from), at(&link.to)) {
                let (cut, delay) = (link.cut, Duration::from_millis(link.delay_ms));
                conditions.insert((from, to), LinkCondition { cut, delay, loss_permille: 0 });
            }
        }
        *self.conditions.write() = conditions;
        for (number, fleet) in self.fleets.iter_mut().enumerate() {
            let dev_region = &self.start.regions[number];
            let isolated = |faults: &RequestedFaults| -> Vec<u16> {
                let target =
                    |node| fault::FaultTarget::node(&self.start.config.regions[number], node);
                (1..=self.start.config.nodes)
                    .filter(|node| faults.is_isolated(&target(*node)))
                    .collect()
            };
            if isolated(before) != isolated(requested)
                && let Err(failure) = dev_region.isolate(&isolated(requested))
            {
                print_status(&failure.to_string());
            }
            for node in 1..=self.start.config.nodes {
                let name = fault::FaultTarget::node(&self.start.config.regions[number], node);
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
                    let file = self.start.regions[number].skew_file(node);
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
