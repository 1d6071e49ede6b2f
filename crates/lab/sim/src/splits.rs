//! Nodes that unlock each other: the shipped [`Splits`], with any order of refreshes, new roots, joins, removals,
//! new addresses, crashes, failed writes, and lost or late messages.
//!
//! No step depends on a clock, so each gets a random time. Tests on real processes cover TLS, Raft, and the order in
//! which a node takes these steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_hsm::{RootId, RootProvider};
use keyward_model::NodeId;
use keyward_splits::{Disk, Inquiry, Pad, Peer, Refresh, SplitError, SplitId, Splits};
use parking_lot::Mutex;

use crate::counters::Counters;
use crate::env::SimEntropy;
use crate::rng::{RngStream, SimRng};
use crate::scenario::Outcome;

/// How many steps have faults.
const FAULTY_STEPS: u64 = 900;
const MEMBERS_MAX: usize = 5;

#[derive(Default)]
struct Stored {
    content: Option<Vec<u8>>,
    /// Set if the next write fails. The value says whether the data reaches the disk anyway.
    fails_next: Option<bool>,
}

#[derive(Clone, Default)]
struct SimDisk(Arc<Mutex<Stored>>);

impl Disk for SimDisk {
    fn save(&mut self, content: &[u8]) -> Result<(), String> {
        let mut stored = self.0.lock();
        let failure = stored.fails_next.take();
        if failure != Some(false) {
            stored.content = Some(content.to_vec());
        }
        failure.map_or(Ok(()), |_| Err("the disk failed".to_owned()))
    }

    fn has(&self, content: &[u8]) -> bool {
        self.0.lock().content.as_deref() == Some(content)
    }
}

impl SimDisk {
    fn copy(&self) -> Self {
        Self(Arc::new(Mutex::new(Stored {
            content: self.0.lock().content.clone(),
            fails_next: None,
        })))
    }

    fn open(&self, seed: u64) -> Splits {
        let (content, disk) = (self.0.lock().content.clone(), Box::new(self.clone()));
        Splits::open(content.as_deref(), disk, SimEntropy::new(seed, 0, 0, Arc::default()), true)
            .expect("a whole disk")
    }
}

/// Returns the roots of `owner` that copies of two disks open.
fn opened_by(owner: &SimDisk, holder: &SimDisk) -> Vec<RootId> {
    let (mut owner, mut holder) = (owner.copy().open(0), holder.copy().open(0));
    for (split, _) in holder.view().pairs.iter().filter_map(|it| it.held) {
        drop(holder.release(&split, "", 0).and_then(|pad| owner.unlock(&pad, 0)));
    }
    owner.view().roots.iter().map(|it| it.identity().clone()).collect()
}

struct Process {
    number: u64,
    splits: Splits,
    /// The number of the refresh that is in progress with each holder.
    refreshes: BTreeMap<NodeId, u64>,
}

struct Machine {
    address: String,
    disk: SimDisk,
    process: Option<Process>,
    /// The roots that the node's data is sealed for.
    recorded: Vec<RootId>,
    /// A copy of the disk from the beginning of the last refresh with each holder.
    images: BTreeMap<NodeId, SimDisk>,
}

enum Body {
    Joining(Pad),
    Step(Refresh),
    Inquired(Inquiry),
    Held(SplitId),
}

/// A message. It outlives its sender, but reaches only the process that it was sent to.
struct Message {
    from: (NodeId, u64),
    to: (NodeId, u64),
    refresh: u64,
    body: Body,
}

struct Run {
    rng: SimRng,
    serial: u64,
    machines: BTreeMap<NodeId, Machine>,
    members: BTreeSet<NodeId>,
    /// The owners and holders that have exchanged a split.
    exchanged: BTreeSet<(NodeId, NodeId)>,
    /// The members that have confirmed the erasure of a removed node's splits, after that node.
    erased: BTreeSet<(NodeId, NodeId)>,
    network: Vec<Message>,
    outcome: Outcome,
}

impl Run {
    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn peer(&self, node: NodeId) -> Peer {
        Peer { node: Some(node), address: self.machines[&node].address.clone() }
    }

    fn machine(&mut self, node: NodeId) -> &mut Machine {
        self.machines.get_mut(&node).expect("a machine")
    }

    /// Takes a step on a node, if that runs.
    fn on<T>(
        &mut self,
        node: NodeId,
        step: impl FnOnce(&mut Splits) -> Result<T, SplitError>,
    ) -> Option<T> {
        step(&mut self.machine(node).process.as_mut()?.splits).ok()
    }

    fn start(&mut self, node: NodeId) {
        let number = self.next_serial();
        let splits = self.machines[&node].disk.open(self.outcome.seed << 20 | number);
        self.machine(node).process = Some(Process { number, splits, refreshes: BTreeMap::new() });
    }

    fn send(&mut self, (from, to): (NodeId, NodeId), refresh: u64, body: Body) {
        let end = |node| Some((node, self.machines[&node].process.as_ref()?.number));
        self.network.extend(end(from).zip(end(to)).map(|(from, to)| Message {
            from,
            to,
            refresh,
            body,
        }));
    }

    fn join(&mut self) {
        let (node, address) = (self.machines.len() as u64 + 1, self.next_serial().to_string());
        let (disk, recorded, images) = Default::default();
        self.machines.insert(node, Machine { address, disk, process: None, recorded, images });
        self.start(node);
        let root = self.on(node, Splits::add_root).expect("a root");
        self.machine(node).recorded.push(root.identity().clone());
        let members = Vec::from_iter(self.members.iter().copied());
        let addresses = Vec::from_iter(members.iter().map(|it| self.peer(*it).address));
        let pads = self.on(node, |it| it.offer_for_joining(&addresses)).expect("a pad");
        // The machine tries one member after the other.
        for member in members {
            self.send((node, member), 0, Body::Joining(pads[&self.peer(member).address].clone()));
        }
        self.members.insert(node);
    }

    fn begin_refresh(&mut self, owner: NodeId, holder: NodeId) {
        let (refresh, image) = (self.next_serial(), self.machines[&owner].disk.copy());
        let machine = self.machine(owner);
        if let Some(process) =
            machine.process.as_mut().filter(|it| !it.splits.view().roots.is_empty())
        {
            process.refreshes.insert(holder, refresh);
            machine.images.insert(holder, image);
            self.send((owner, holder), refresh, Body::Step(Refresh::Inquire));
        }
    }

    fn deliver(&mut self, Message { from, to: (to, number), refresh, body }: Message) {
        let Some(process) = self.machines[&to].process.as_ref().filter(|it| it.number == number)
        else {
            return;
        };
        let (is_awaited, sender) =
            (process.refreshes.get(&from.0) == Some(&refresh), self.peer(from.0));
        let answer = match body {
            Body::Joining(pad) => {
                if self.on(to, |it| it.hold_for_joining(&sender, pad)).is_some() {
                    self.exchanged.insert((from.0, to));
                }
                None
            }
            Body::Step(step) => {
                let held =
                    if let Refresh::Hold(_, pad) = &step { Some(Body::Held(pad.id)) } else { None };
                self.on(to, |it| it.answer(&sender, step))
                    .and_then(|it| it.map(Body::Inquired).or(held))
            }
            Body::Inquired(Inquiry { held, ticket }) if is_awaited => self
                .on(to, |it| it.offer(&sender, held))
                .map(|pad| Body::Step(Refresh::Hold(ticket, pad))),
            Body::Held(split) if is_awaited => {
                if self.on(to, |it| it.confirm(&sender, &split)).is_some() {
                    self.confirmed(to, from.0);
                }
                None
            }
            Body::Inquired(_) | Body::Held(_) => None,
        };
        self.network.extend(answer.map(|body| Message {
            from: (to, number),
            to: from,
            refresh,
            body,
        }));
        self.check_pair(from.0, to);
        self.check_pair(to, from.0);
    }

    fn confirmed(&mut self, owner: NodeId, holder: NodeId) {
        self.exchanged.insert((owner, holder));
        self.outcome.counters.acknowledged += 1;
        if !opened_by(&self.machines[&owner].images[&holder], &self.machines[&holder].disk)
            .is_empty()
        {
            self.outcome
                .violations
                .push(format!("AN OLD IMAGE OPENS: of node {owner}, with node {holder}"));
        }
    }

    /// Checks what a power cut would leave of two nodes.
    fn check_pair(&mut self, owner: NodeId, holder: NodeId) {
        let opened = opened_by(&self.machines[&owner].disk, &self.machines[&holder].disk);
        let is_erased =
            self.erased.contains(&(owner, holder)) || self.erased.contains(&(holder, owner));
        if is_erased && !opened.is_empty() {
            self.outcome
                .violations
                .push(format!("A SPLIT OUTLIVES A REMOVAL: of node {owner}, on node {holder}"));
        }
        if self.exchanged.contains(&(owner, holder))
            && self.members.is_superset(&[owner, holder].into())
            && !self.machines[&owner].recorded.iter().all(|root| opened.contains(root))
        {
            self.outcome
                .violations
                .push(format!("LOCKED FOR GOOD: node {holder} cannot unlock node {owner}"));
        }
    }

    /// Lets a holder offer its pad at the address that it has for the owner.
    fn help(&mut self, owner: NodeId, holder: NodeId) {
        let (peer, now) = (self.peer(owner), self.rng.index(usize::MAX) as i64);
        let held = self.on(holder, |it| Ok(it.view().pairs.into_iter().find(|it| it.peer == peer)));
        let Some((split, _)) = held.flatten().and_then(|it| it.held) else { return };
        if self.on(owner, |it| Ok(it.is_locked() && it.view().keys.contains_key(&split)))
            == Some(true)
            && let Some(pad) = self.on(holder, |it| it.release(&split, &peer.address, now))
        {
            self.on(owner, |it| it.unlock(&pad, now));
            self.drop_unrecorded(owner);
        }
    }

    fn drop_unrecorded(&mut self, node: NodeId) {
        let recorded = self.machines[&node].recorded.clone();
        self.on(node, |it| it.keep_roots(&recorded));
    }

    /// Takes the next step of replacing a node's root.
    fn replace_root(&mut self, node: NodeId) {
        let Some(view) = self.on(node, |it| Ok(it.view())) else { return };
        let mut others = self.members.iter().filter(|it| **it != node);
        let has_all = others.all(|it| view.with_node(*it).is_some_and(|it| it.confirmed.is_some()));
        let recorded = &mut self.machine(node).recorded;
        match (&view.roots[..], recorded.len()) {
            ([_], 1) => drop(self.on(node, Splits::add_root)),
            ([old, new], 1) if *old.identity() == recorded[0] => {
                if has_all && self.on(node, Splits::erase_partial_masks).is_some() {
                    self.machine(node).recorded.push(new.identity().clone());
                }
            }
            ([_, _], _) => {
                recorded.drain(..recorded.len() - 1);
                self.drop_unrecorded(node);
            }
            _ => {}
        }
    }

    fn follow(&mut self, node: NodeId) {
        let others = self.members.iter().filter(|it| **it != node);
        let others = Vec::from_iter(others.map(|it| (*it, self.peer(*it).address)));
        self.on(node, |it| it.follow(&others));
    }

    fn step(&mut self, crash_rate: u64) {
        let nodes = Vec::from_iter(self.machines.keys().copied());
        let (node, other) = (self.rng.pick(&nodes), self.rng.pick(&nodes));
        let is_member = self.members.contains(&node);
        if self.machines[&node].process.is_none() {
            self.start(node);
        } else if self.rng.permille(crash_rate) {
            self.outcome.counters.kills += 1;
            match self.rng.pick(&[None, None, Some(false), Some(true)]) {
                None => self.machine(node).process = None,
                failure => self.machine(node).disk.0.lock().fails_next = failure,
            }
        } else if !self.network.is_empty() && self.rng.permille(600) {
            let message = self.network.swap_remove(self.rng.index(self.network.len()));
            if !self.rng.permille(50) {
                self.deliver(message);
            }
        } else {
            match self.rng.index(100) {
                0 if self.members.len() < MEMBERS_MAX => self.join(),
                1 if self.members.len() > 2 => drop(self.members.remove(&node)),
                // A node moves once the others know it by its id.
                2 if self.members.iter().all(|it| *it == node || self.knows(*it, node)) => {
                    self.machine(node).address = self.next_serial().to_string();
                }
                3..15 => self.replace_root(node),
                15..20 if is_member => self.follow(node),
                _ if node == other => {}
                20..40 if is_member && !self.members.contains(&other) => {
                    let removed = self.peer(other);
                    if self.on(node, |it| it.erase(&removed)).is_some() {
                        self.erased.insert((other, node));
                    }
                }
                // A removed node may run on, and not know of its removal.
                40..75 => self.begin_refresh(node, other),
                _ => self.help(node, other),
            }
        }
        let outcome = &mut self.outcome;
        outcome.counters.steps += 1;
        outcome.trace_hash = (outcome.trace_hash ^ self.serial).wrapping_mul(0x100_0000_01b3);
    }

    /// Looks at the memory and at the disk, which differ after a failed write.
    fn knows(&self, node: NodeId, other: NodeId) -> bool {
        let machine = &self.machines[&node];
        let has_it = |splits: &Splits| splits.view().with_node(other).is_some();
        has_it(&machine.disk.copy().open(0))
            && machine.process.as_ref().is_none_or(|it| has_it(&it.splits))
    }

    /// Cuts the power of all nodes, and starts only two that have exchanged a split.
    fn restart_pairs(&mut self) {
        for (owner, holder) in self.exchanged.clone() {
            self.check_pair(owner, holder);
            if !self.members.is_superset(&[owner, holder].into()) {
                continue;
            }
            for node in [owner, holder] {
                self.machine(node).disk.0.lock().fails_next = None;
                self.start(node);
            }
            let address = self.peer(owner).address;
            self.on(holder, |it| it.readdress(owner, &address));
            self.help(owner, holder);
            if self.on(owner, |it| Ok(it.view().roots.is_empty())) != Some(false) {
                self.outcome
                    .violations
                    .push(format!("LOCKED FOR GOOD: node {owner}, beside node {holder}"));
            }
        }
    }
}

/// Runs one seed.
pub(crate) fn run(seed: u64) -> Outcome {
    let mut rng = SimRng::new(seed, RngStream::Scene);
    let (size, crash_rate) = (rng.pick(&[2, 3, 3, 3, 5]), rng.pick(&[0, 10, 40, 100]));
    let (counters, violations, faults) = (Counters::default(), Vec::new(), Vec::new());
    let outcome = Outcome { seed, trace_hash: 0, counters, violations, faults };
    let (machines, members, exchanged, erased, network) = Default::default();
    let mut run = Run { rng, serial: 0, machines, members, exchanged, erased, network, outcome };
    (0..size).for_each(|_| run.join());
    for _ in 0..FAULTY_STEPS {
        run.step(crash_rate);
        if !run.outcome.violations.is_empty() {
            return run.outcome;
        }
    }
    run.restart_pairs();
    run.outcome
}
