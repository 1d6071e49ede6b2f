//! Peers that found a Region by themselves: the shipped [`Peer`], with any order of starts, crashes,
//! failed writes, lost and late messages, lost disks, and invitations.
//!
//! The protocol reads no clock, so a run is a sequence of steps that the seed chooses. A Region is a
//! number here. Tests on real processes cover its creation, and TLS.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use keyward_founding::{Admission, Answer, Disk, Key, Peer, Question, Standing, Step, Terms};

use crate::counters::Counters;
use crate::rng::{RngStream, SimRng};
use crate::scenario::Outcome;

/// How many steps have faults.
const FAULTY_STEPS: u64 = 1500;
/// How many steps follow without faults.
const CALM_STEPS: u64 = 3000;

/// What a machine's disk holds.
#[derive(Default)]
struct Stored {
    record: Option<(Key, Standing)>,
    /// Set if the next write fails. The value says whether the data reaches the disk anyway.
    fails_next: Option<bool>,
}

struct SimDisk {
    stored: Rc<RefCell<Stored>>,
    key: Key,
}

impl Disk for SimDisk {
    fn save(&mut self, standing: &Standing) -> Result<(), String> {
        let mut stored = self.stored.borrow_mut();
        let failure = stored.fails_next.take();
        if failure != Some(false) {
            stored.record = Some((self.key.clone(), standing.clone()));
        }
        failure.map_or(Ok(()), |_| Err("the power failed".to_owned()))
    }
}

type Answers = BTreeMap<String, Result<Answer, String>>;

struct Process {
    peer: Peer<SimDisk>,
    /// The number of the round in progress, and its answers so far.
    round: Option<(u64, Answers)>,
    /// The keys of the other peers, while it creates the Region.
    draft: Option<BTreeMap<String, Key>>,
}

#[derive(Default)]
struct Machine {
    stored: Rc<RefCell<Stored>>,
    process: Option<Process>,
}

impl Machine {
    fn is_member(&self) -> bool {
        matches!(self.stored.borrow().record, Some((_, Standing::Member(_))))
    }
}

/// A question, or its answer on the way back.
#[derive(Clone)]
struct Message {
    asker: usize,
    round: u64,
    question: Question,
    answer: Option<Answer>,
}

/// How many times each fault happens per thousand steps.
#[derive(Clone, Copy, Default)]
struct Rates {
    crash: u64,
    lost_message: u64,
    lost_disk: u64,
    invitation: u64,
}

struct Run {
    rng: SimRng,
    terms: Terms,
    machines: Vec<Machine>,
    network: Vec<Message>,
    /// The last serial number that was assigned to a key or a round.
    serial: u64,
    /// The keys that founded the Region.
    founders: Option<Vec<Key>>,
    has_lost_disk: bool,
    outcome: Outcome,
}

fn address(machine: usize) -> String {
    machine.to_string()
}

impl Run {
    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    fn start(&mut self, index: usize) {
        let fresh = (self.next_serial().to_be_bytes().to_vec(), Standing::Empty);
        let stored = Rc::clone(&self.machines[index].stored);
        let (key, standing) = stored.borrow().record.clone().unwrap_or(fresh);
        let disk = SimDisk { stored, key: key.clone() };
        let peer = Peer::new(address(index), key, self.terms.clone(), standing, disk);
        self.machines[index].process = Some(Process { peer, round: None, draft: None });
    }

    /// Lets a machine do its next piece of work. A failed write ends its process.
    fn work(&mut self, index: usize, is_patient: bool) {
        let Some(mut process) = self.machines[index].process.take() else {
            return self.start(index);
        };
        if self.advance(index, &mut process, is_patient).is_ok() {
            self.machines[index].process = Some(process);
        }
    }

    fn advance(
        &mut self,
        index: usize,
        process: &mut Process,
        is_patient: bool,
    ) -> Result<(), String> {
        if let Some(keys) = process.draft.take() {
            return self.found(index, &mut process.peer, keys);
        }
        if matches!(process.peer.standing(), Standing::Member(_)) {
            return Ok(());
        }
        let Some((round, answers)) = &process.round else {
            let (round, questions) = (self.next_serial(), process.peer.questions());
            let silence = |question: &Question| (question.to.clone(), Err("no answer".to_owned()));
            process.round = Some((round, questions.iter().map(silence).collect()));
            let send = |question| Message { asker: index, round, question, answer: None };
            self.network.extend(questions.into_iter().map(send));
            return Ok(());
        };
        if is_patient && self.network.iter().any(|message| message.round == *round) {
            return Ok(());
        }
        let step = process.peer.conclude(answers)?;
        process.round = None;
        match step {
            Step::Wait(_) | Step::Ask => {}
            Step::Found(keys) => process.draft = Some(keys),
            Step::Enter(_) => {
                let key = &process.peer.disk().key;
                if !self.founders.iter().flatten().any(|founder| founder == key) {
                    self.outcome.violations.push(format!(
                        "THE SECRET ADMITTED machine {index}, whose key took no part in the founding"
                    ));
                }
                process.peer.become_member(Vec::new())?;
            }
        }
        Ok(())
    }

    fn found(
        &mut self,
        index: usize,
        peer: &mut Peer<SimDisk>,
        keys: BTreeMap<String, Key>,
    ) -> Result<(), String> {
        let admissions = keys.values().map(|key| (key.clone(), Admission::default()));
        let saved = peer.become_member(admissions.collect());
        if self.machines[index].is_member() {
            if keys.len() + 1 < self.machines.len() {
                self.outcome.violations.push("A FOUNDING WITHOUT EVERY PEER".to_owned());
            }
            if self.founders.replace(keys.into_values().collect()).is_some() {
                self.outcome.violations.push("A SECOND REGION was founded".to_owned());
            }
        }
        saved
    }

    fn deliver(&mut self, mut message: Message) {
        self.outcome.counters.messages += 1;
        if let Some(answer) = message.answer {
            let process = self.machines[message.asker].process.as_mut();
            let round = process.and_then(|process| process.round.as_mut());
            // An answer arrives on the connection of its question, so only in the same round.
            if let Some((_, answers)) = round.filter(|(round, _)| *round == message.round) {
                answers.insert(message.question.to, Ok(answer));
            }
            return;
        }
        let asked = (0..self.machines.len()).find(|index| address(*index) == message.question.to);
        let process = &mut self.machines[asked.expect("a listed peer")].process;
        match process.as_mut().map(|process| process.peer.answer(&message.question)) {
            Some(Ok(answer)) => {
                message.answer = Some(answer);
                self.network.push(message);
            }
            _ => *process = None,
        }
    }

    /// Empties a disk, unless it is the last one with the Region. Only a restore helps after that.
    fn lose_disk(&mut self, index: usize) {
        let members = self.machines.iter().filter(|machine| machine.is_member()).count();
        if members > 1 || !self.machines[index].is_member() {
            self.machines[index] = Machine::default();
            self.has_lost_disk = true;
        }
    }

    /// Lets a waiting machine join with an operator's invitation.
    fn invite(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if self.founders.is_some()
            && !machine.is_member()
            && let Some(process) = machine.process.as_mut().filter(|it| it.draft.is_none())
            && process.peer.become_member(Vec::new()).is_err()
        {
            machine.process = None;
        }
    }

    fn step(&mut self, rates: Rates) {
        let index = self.rng.index(self.machines.len());
        if self.rng.permille(rates.crash) {
            self.outcome.counters.kills += 1;
            match self.rng.pick(&[None, None, Some(false), Some(true)]) {
                None => self.machines[index].process = None,
                failure => self.machines[index].stored.borrow_mut().fails_next = failure,
            }
        } else if self.rng.permille(rates.lost_disk) {
            self.lose_disk(index);
        } else if self.rng.permille(rates.invitation) {
            self.invite(index);
        } else if !self.network.is_empty() && self.rng.permille(600) {
            let message = self.network.swap_remove(self.rng.index(self.network.len()));
            if !self.rng.permille(rates.lost_message) {
                self.deliver(message);
            }
        } else {
            let is_patient = !self.rng.permille(rates.lost_message);
            self.work(index, is_patient);
        }
        let outcome = &mut self.outcome;
        outcome.counters.steps += 1;
        outcome.trace_hash = (outcome.trace_hash ^ self.serial).wrapping_mul(0x100_0000_01b3);
    }
}

/// Runs one seed.
pub(crate) fn run(seed: u64) -> Outcome {
    let mut rng = SimRng::new(seed, RngStream::Scene);
    let size = rng.pick(&[1, 2, 3, 3, 3, 3, 5]);
    let rates = Rates {
        crash: rng.pick(&[0, 20, 100, 200]),
        lost_message: rng.pick(&[0, 50, 300]),
        lost_disk: rng.pick(&[0, 0, 3, 20]),
        invitation: rng.pick(&[0, 20]),
    };
    let (counters, violations, faults) = (Counters::default(), Vec::new(), Vec::new());
    let mut run = Run {
        rng,
        terms: Terms { peers: (0..size).map(address).collect(), ..Terms::default() },
        machines: (0..size).map(|_| Machine::default()).collect(),
        network: Vec::new(),
        serial: 0,
        founders: None,
        has_lost_disk: false,
        outcome: Outcome { seed, trace_hash: 0, counters, violations, faults },
    };
    (0..FAULTY_STEPS).for_each(|_| run.step(rates));
    (0..CALM_STEPS).for_each(|_| run.step(Rates::default()));
    let members = run.machines.iter().filter(|machine| machine.is_member()).count();
    if !run.has_lost_disk && members < size {
        let what =
            format!("NO WHOLE REGION, although no disk was lost: {members} of {size} members");
        run.outcome.violations.push(what);
    }
    run.outcome.counters.acknowledged = u64::from(run.founders.is_some());
    run.outcome
}
