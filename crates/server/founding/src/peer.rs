//! What a peer answers, and what it does next.

use std::collections::BTreeMap;

use keyward_env::sabotage::{Bug, on};
use serde::{Deserialize, Serialize};

use crate::{Admission, Answer, Key, Question, Terms};

/// A node's progress through the bootstrap. It is stored on disk together with the node's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The node has not promised to join any founder.
    Empty,
    /// It takes part in the founding of the founder with this key, and in no other.
    Promised(Key),
    /// It is the founder, and its stores hold a draft of the Region that nobody else has seen.
    Founding,
    /// It knows that the Region exists, so it never promises or founds again.
    Late {
        /// Whether it had promised. The founder may then have an admission for it.
        promised: bool,
    },
    /// It belongs to the Region. The founder keeps the admissions of the other peers.
    Member(Vec<(Key, Admission)>),
}

/// Where a peer keeps its standing and its key.
pub trait Disk {
    /// Returns once both would survive a power cut.
    ///
    /// # Errors
    /// Fails if they cannot be written.
    fn save(&mut self, standing: &Standing) -> Result<(), String>;
}

/// What a peer does after a round of questions.
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask the peers again after a pause. The text says what the node is waiting for.
    Wait(String),
    /// Ask the peers again at once.
    Ask,
    /// It creates the Region for the other peers' keys, by address, and then calls
    /// [`Peer::become_member`]. After a crash, it discards the draft.
    Found(BTreeMap<String, Key>),
    /// It keeps the admission, calls [`Peer::become_member`], and enters the Region.
    Enter(Admission),
}

/// One node that has no Region yet.
pub struct Peer<D> {
    address: String,
    key: Key,
    terms: Terms,
    standing: Standing,
    disk: D,
    /// The founder's last round, if all other peers were empty: their keys.
    all_empty: Option<BTreeMap<String, Key>>,
}

/// Returns the answer of a member that keeps these admissions.
#[must_use]
pub fn answer_as_member(admissions: &[(Key, Admission)], question: &Question) -> Answer {
    let mut admissions = admissions.iter();
    let found = admissions.find(|(key, _)| *key == question.key || on(Bug::SecretAdmitsAnyKey));
    found.map_or(Answer::RegionExists, |(_, admission)| Answer::Admitted(admission.clone()))
}

impl<D: Disk> Peer<D> {
    /// Starts a peer. If it was founding, the caller must have discarded the draft.
    pub fn new(address: String, key: Key, terms: Terms, standing: Standing, disk: D) -> Self {
        let standing = match standing {
            Standing::Founding => Standing::Promised(key.clone()),
            other => other,
        };
        Self { address, key, terms, standing, disk, all_empty: None }
    }

    /// Replaces the terms. A promise stays.
    pub fn set_terms(&mut self, terms: Terms) {
        (self.terms, self.all_empty) = (terms, None);
    }

    /// Returns the peer's progress through the bootstrap.
    pub const fn standing(&self) -> &Standing {
        &self.standing
    }

    /// Returns the peer's disk.
    pub const fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    fn set(&mut self, standing: Standing) -> Result<(), String> {
        let is_skipped = matches!(standing, Standing::Promised(_)) && on(Bug::PromiseNotSaved);
        if standing != self.standing && !is_skipped {
            self.disk.save(&standing)?;
        }
        self.standing = standing;
        Ok(())
    }

    /// Records that the node belongs to the Region: as its founder, by an admission, or by an
    /// invitation.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn become_member(&mut self, admissions: Vec<(Key, Admission)>) -> Result<(), String> {
        self.set(Standing::Member(admissions))
    }

    /// Answers another peer.
    ///
    /// # Errors
    /// Fails if the disk fails. The question then gets no answer.
    pub fn answer(&mut self, question: &Question) -> Result<Answer, String> {
        let mut promised = match &self.standing {
            Standing::Member(admissions)
                if admissions.is_empty() && on(Bug::MemberAnswersAsEmpty) =>
            {
                return Ok(Answer::Empty { key: self.key.clone(), promised: None });
            }
            Standing::Member(admissions) => return Ok(answer_as_member(admissions, question)),
            Standing::Late { .. } => return Ok(Answer::RegionExists),
            Standing::Founding => return Ok(Answer::Founding),
            Standing::Promised(founder) => Some(founder.clone()),
            Standing::Empty => None,
        };
        // Otherwise one node could promise under two names.
        if question.to != self.address {
            let setting = format!("node.advertise = {}, not {}", self.address, question.to);
            return Ok(Answer::Differs(setting));
        }
        if let Some(setting) = self.terms.difference(&question.terms) {
            return Ok(Answer::Differs(setting));
        }
        if question.wants_promise && promised.is_none() {
            self.set(Standing::Promised(question.key.clone()))?;
            promised = Some(question.key.clone());
        }
        Ok(Answer::Empty { key: self.key.clone(), promised })
    }

    /// Returns the questions of the next round.
    pub fn questions(&self) -> Vec<Question> {
        let others = self.terms.peers.iter().filter(|peer| **peer != self.address);
        let question = |to: &String| Question {
            to: to.clone(),
            terms: self.terms.clone(),
            key: self.key.clone(),
            wants_promise: self.all_empty.is_some(),
        };
        others.map(question).collect()
    }

    /// Ends a round. `answers` has an entry for each question, by address: the answer, or why there
    /// is none.
    ///
    /// # Errors
    /// Fails if the disk fails.
    pub fn conclude(
        &mut self,
        answers: &BTreeMap<String, Result<Answer, String>>,
    ) -> Result<Step, String> {
        let first_round = self.all_empty.take();
        for answer in answers.values().flatten() {
            if let Answer::Admitted(admission) = answer {
                return Ok(Step::Enter(admission.clone()));
            }
        }
        if answers.values().flatten().any(|answer| *answer == Answer::RegionExists) {
            match self.standing {
                Standing::Empty => self.set(Standing::Late { promised: false })?,
                Standing::Promised(_) => self.set(Standing::Late { promised: true })?,
                _ => {}
            }
        }
        if let Standing::Late { promised } = self.standing {
            return Ok(Step::Wait(self.wait_when_late(promised, answers)));
        }
        let is_listed = self.terms.peers.contains(&self.address);
        let Some(founder) = self.terms.peers.first().filter(|_| is_listed).cloned() else {
            let address = &self.address;
            return Ok(Step::Wait(format!(
                "an invitation, because {address} is not in bootstrap.peers"
            )));
        };
        let (keys, obstacles) = self.survey(&founder, answers);
        let has_majority = 2 * (keys.len() + 1) > self.terms.peers.len();
        if !(obstacles.is_empty() || has_majority && on(Bug::FoundingByMajority)) {
            return Ok(Step::Wait(format!("its peers: {}", obstacles.join("; "))));
        }
        if founder != self.address {
            return Ok(Step::Wait(format!("{founder} to found the Region")));
        }
        // Each key was empty in both rounds, and a key never becomes empty again. So between the
        // rounds, all peers were empty at once.
        if first_round.as_ref() == Some(&keys) {
            self.set(Standing::Founding)?;
            return Ok(Step::Found(keys));
        }
        self.set(Standing::Promised(self.key.clone()))?;
        self.all_empty = Some(keys);
        Ok(Step::Ask)
    }

    /// Returns the keys of the peers that are ready for the founding, and what is wrong with the
    /// others.
    fn survey(
        &self,
        founder: &str,
        answers: &BTreeMap<String, Result<Answer, String>>,
    ) -> (BTreeMap<String, Key>, Vec<String>) {
        let founder_key = match answers.get(founder) {
            _ if founder == self.address => Some(&self.key),
            Some(Ok(Answer::Empty { key, .. })) => Some(key),
            _ => None,
        };
        let is_elsewhere = |promised: &Key| founder_key.is_some_and(|key| key != promised);
        let promised_elsewhere = |peer: &str| {
            format!(
                "{peer} has promised to a founder that has lost its data, or is no longer first in \
                 bootstrap.peers (if no Region was ever in use, move the data directories of all \
                 peers aside; otherwise restore a snapshot)"
            )
        };
        let (mut keys, mut obstacles) = (BTreeMap::new(), Vec::new());
        if matches!(&self.standing, Standing::Promised(key) if is_elsewhere(key)) {
            obstacles.push(promised_elsewhere(&self.address));
        }
        for peer in self.terms.peers.iter().filter(|peer| **peer != self.address) {
            match answers.get(peer) {
                Some(Ok(Answer::Empty { promised: Some(key), .. })) if is_elsewhere(key) => {
                    obstacles.push(promised_elsewhere(peer));
                }
                Some(Ok(Answer::Empty { key, .. })) => {
                    keys.insert(peer.clone(), key.clone());
                }
                Some(Ok(Answer::Differs(setting))) => {
                    obstacles.push(format!("{peer} has {setting}"))
                }
                Some(Ok(_)) => obstacles.push(format!("{peer} is founding the Region")),
                Some(Err(why)) => obstacles.push(format!("{peer}: {why}")),
                None => obstacles.push(format!("{peer} was not asked")),
            }
        }
        (keys, obstacles)
    }

    fn wait_when_late(
        &self,
        promised: bool,
        answers: &BTreeMap<String, Result<Answer, String>>,
    ) -> String {
        match answers.first_key_value().filter(|(first, _)| promised && **first < self.address) {
            Some((founder, Err(why))) => {
                format!("its certificate from the founder, or an invitation: {founder}: {why}")
            }
            Some((founder, Ok(Answer::Founding))) => format!("{founder} to found the Region"),
            _ => "an invitation, because the Region exists and this node has no data. If it was a \
                  member, run `keyward cluster remove` first. If all members are lost, restore a \
                  snapshot"
                .to_owned(),
        }
    }
}
