//! A node without a certificate: it asks its peers, answers them, and looks for an invitation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use keyward_connection::{BootstrapSecret, TlsMode};
use keyward_env::{Env, RealEnv};
use keyward_founding::{Answer, Peer, Question, Standing, Step, Terms};
use keyward_listener::Listener;
use keyward_roots::RootSpec;
use keyward_splits::{Inquiry, Refresh, SharedSplits};
use keyward_terminal::Failure;
use parking_lot::Mutex;

use super::Start;
use super::inputs;
use super::invitation_file::InvitationFile;
use super::messages::{self, Request, Response};
use super::responder::{Responder, Role};
use crate::config::{BootstrapSection, Config};
use crate::founder::{Draft, Plan};
use crate::setup::entry::Entry;
use crate::setup::preflight;
use crate::setup::record::{PrivateKey, Record};
use crate::unlock::{self, Keeper};
use crate::{notify, splits_file};

/// The interval between rounds of questions.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);
/// The interval at which the log repeats what the node waits for.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// What the node shares with those who ask it.
pub struct Waiting {
    peer: Mutex<Peer<Record>>,
    /// What the node is waiting for, and when that was last logged.
    reason: Mutex<(String, Duration)>,
    /// Whether the node may take part in a founding. The operator's go-ahead is not stored on disk,
    /// so it does not survive a total loss.
    is_released: AtomicBool,
    splits: Arc<SharedSplits>,
    /// The other peers.
    others: Vec<String>,
    /// Whether the node's key would survive a crash, so that it may promise.
    can_restart: AtomicBool,
}

impl Waiting {
    /// Runs `work`, which may write to the disk.
    pub async fn with_peer<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Peer<Record>) -> T + Send + 'static,
    ) -> T {
        let this = Arc::clone(self);
        RealEnv.blocking(move || work(&mut this.peer.lock())).await
    }

    pub async fn answer(self: &Arc<Self>, question: Question) -> Result<Answer, String> {
        if question.wants_promise && !self.can_restart.load(Ordering::Relaxed) {
            return Err("it has not given each peer a half of its root yet".to_owned());
        }
        self.with_peer(move |peer| peer.answer(&question)).await
    }

    async fn may_found(self: &Arc<Self>) -> bool {
        self.with_peer(|peer| matches!(peer.standing(), Standing::Empty | Standing::Promised(_)))
            .await
    }

    /// Takes a step of a peer's refresh. Once the Region exists, the secret no longer allows that.
    pub async fn hold(
        self: &Arc<Self>,
        owner: String,
        step: Refresh,
    ) -> Result<Option<Inquiry>, String> {
        if !self.others.contains(&owner) || !self.may_found().await {
            return Err(format!("it founds no Region with {owner}"));
        }
        let owner = keyward_splits::Peer { node: None, address: owner };
        self.splits
            .step(&RealEnv, move |it| it.answer(&owner, step))
            .await
            .map_err(|e| e.to_string())
    }

    pub fn release(&self) {
        self.is_released.store(true, Ordering::Relaxed);
    }

    pub fn reason(&self) -> String {
        self.reason.lock().0.clone()
    }

    fn set_reason(&self, reason: String) {
        let (mut known, now) = (self.reason.lock(), RealEnv.boot_now());
        if known.0 != reason || now >= known.1 + LOG_INTERVAL {
            tracing::warn!("this node is waiting for {reason}");
            *known = (reason, now);
        }
    }

    /// Records that the node has its certificate, and that it has yet to enter.
    async fn admit(
        self: &Arc<Self>,
        entry: Entry,
        invitation: Option<[u8; 32]>,
    ) -> Result<Start, Failure> {
        let admit = move |peer: &mut Peer<Record>| {
            (peer.disk().entry, peer.disk().invitation) = (Some(entry), invitation);
            peer.become_member(Vec::new()).map(|()| Box::new(peer.disk().clone()))
        };
        Ok(Start::AsMember(Some(self.with_peer(admit).await.map_err(Failure::new)?)))
    }
}

/// Serves the health checks and the bootstrap protocol, until the node knows how it starts.
pub async fn wait(
    config: &Config,
    section: &BootstrapSection,
    mut record: Record,
) -> Result<Start, Failure> {
    let root = preflight::check_machine(config, &mut record).await?;
    if record.standing == Standing::Empty && config.tls.certificate.exists() {
        tracing::warn!(
            file = %config.tls.certificate.display(),
            "this node has a certificate but no data, so it takes no part in a founding. For a new \
             Region, remove the file"
        );
        record.standing = Standing::Late { promised: false };
    }
    let (key, standing) = (record.public_key()?, record.standing.clone());
    let is_released = AtomicBool::new(!section.await_operator || standing != Standing::Empty);
    let peer = Peer::new(config.address(), key, Terms::default(), standing, record);
    let reason = Mutex::new(("the first answers of its peers".to_owned(), Duration::ZERO));
    let (splits, own) = (splits_file::of(config)?, config.address());
    let others = section.peers.iter().filter(|it| **it != own).cloned().collect();
    let can_restart = AtomicBool::new(!matches!(config.root, RootSpec::Peers(_)));
    let peer = Mutex::new(peer);
    let waiting = Arc::new(Waiting { peer, reason, is_released, splits, others, can_restart });
    let mut rounds = Rounds { config, section, waiting: &waiting, plan: None };
    // The terms must be known before any peer can ask.
    if let Err(reason) = rounds.read_files().await? {
        waiting.set_reason(reason);
    }

    let tls = unlock::anonymous_terminator(config)?;
    RealEnv.spawn(Keeper::attach(&waiting.splits, &tls)?.run());
    Responder::attach(section, Role::Waiting(Arc::clone(&waiting)), &tls)?;
    let listener = Listener::bind(config.node.listen).await.map_err(Failure::from_error)?;
    let peers = tls.serve(listener, TlsMode::Mutual, std::future::pending(), |_, _| async {});
    let shown = Arc::clone(&waiting);
    let health = unlock::serve_health(config, move || shown.reason());
    // Otherwise `systemctl start` would block until the last peer is started.
    notify::send(notify::READY);
    tokio::select! {
        biased;
        failure = health => Err(failure),
        () = peers => Err(Failure::new("the listener stopped")),
        start = rounds.run(root) => start,
    }
}

struct Rounds<'a> {
    config: &'a Config,
    section: &'a BootstrapSection,
    waiting: &'a Arc<Waiting>,
    plan: Option<Plan>,
}

impl Rounds<'_> {
    /// Returns the secret, or what the node waits for instead. Reads the public keys once the secret
    /// is there: a node that only waits for an invitation needs none.
    async fn read_files(&mut self) -> Result<Result<BootstrapSecret, String>, Failure> {
        let section = self.section;
        if section.peers.is_empty() {
            return Ok(Err("an invitation, because bootstrap.peers is empty".to_owned()));
        }
        let Some(file) = section.secret_file.as_deref() else {
            return Ok(Err("an invitation, because bootstrap.secret_file is not set".to_owned()));
        };
        let missing = |file: &std::path::Path| Err(format!("{}, or an invitation", file.display()));
        let Some(secret) = inputs::secret(Some(file))? else { return Ok(missing(file)) };
        if let Some(missing) = section.missing_for_founding()
            && self.waiting.with_peer(|peer| *peer.standing() == Standing::Empty).await
        {
            return Ok(Err(format!("an invitation, or for {missing}")));
        }
        if !self.waiting.is_released.load(Ordering::Relaxed) {
            let commands = "`keyward cluster found` or `keyward setup found`";
            return Ok(Err(format!(
                "{commands}, or an invitation. If this Region has existed before, restore it instead"
            )));
        }
        if self.plan.is_none() {
            if let Some(file) = inputs::missing_file(section) {
                return Ok(missing(file));
            }
            self.plan = inputs::plan(section)?;
            let terms = self.plan.as_ref().map(|plan| inputs::terms(plan, self.config, section));
            self.waiting.with_peer(|peer| peer.set_terms(terms.unwrap_or_default())).await;
        }
        Ok(Ok(secret))
    }

    /// Splits this node's root. Returns the peers that have no half of it, with the reason.
    async fn give_pads(
        &self,
        secret: &BootstrapSecret,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let Waiting { splits, others, can_restart, .. } = &**self.waiting;
        if !matches!(self.config.root, RootSpec::Peers(_)) || !self.waiting.may_found().await {
            return Ok(BTreeMap::new());
        }
        let lacking = super::pads::give(splits, secret, (&self.config.address(), others)).await;
        if let Some(key) =
            self.plan.as_ref().and_then(|it| it.recovery_key.clone()).filter(|_| lacking.is_empty())
        {
            unlock::step(self.config, move |it| it.seal_for_recovery(&key)).await?;
        }
        can_restart.store(lacking.is_empty(), Ordering::Relaxed);
        Ok(lacking)
    }

    async fn ask_peers(&self, secret: &BootstrapSecret) -> Result<Step, Failure> {
        let lacking = self.give_pads(secret).await?;
        let ask = |question: Question| async {
            let peer = question.to.clone();
            let answer = match messages::send(&peer, secret, &Request::Question(question)).await {
                // The founder would promise.
                Ok(Response::Answer(Answer::Empty { .. }))
                    if let Some(why) = lacking.get(&peer) =>
                {
                    Err(why.clone())
                }
                Ok(Response::Answer(answer)) => Ok(answer),
                Ok(Response::Later(why) | Response::Rejected(why)) => Err(why),
                Ok(
                    Response::Claimed(_)
                    | Response::Released
                    | Response::Founded
                    | Response::Refreshed(_),
                ) => Err("its answer is for another request".to_owned()),
                Err(error) => Err(error.to_string()),
            };
            (peer, answer)
        };
        let questions = self.waiting.with_peer(|peer| peer.questions()).await;
        let answers = BTreeMap::from_iter(join_all(questions.into_iter().map(ask)).await);
        self.waiting.with_peer(move |peer| peer.conclude(&answers)).await.map_err(Failure::new)
    }

    async fn run(mut self, root: String) -> Result<Start, Failure> {
        let mut invitation_file = InvitationFile::new(self.section.invitation_file.clone(), root);
        loop {
            let step = match self.read_files().await? {
                Ok(secret) => self.ask_peers(&secret).await?,
                Err(reason) => Step::Wait(reason),
            };
            let reason = match step {
                Step::Wait(reason) => reason,
                Step::Ask => continue,
                Step::Found(peers) => {
                    tracing::info!(
                        "all peers are empty and have promised, so this node founds the Region"
                    );
                    let plan = self.plan.ok_or_else(|| Failure::new("no operator key was read"))?;
                    let record = self.waiting.with_peer(|peer| peer.disk().clone()).await;
                    let draft = Draft::begin(self.config, &record, plan, peers)?;
                    return Ok(Start::AsFounder(Box::new(draft), Arc::clone(self.waiting)));
                }
                Step::Enter(admission) => {
                    let invitation_key = PrivateKey::default();
                    let own = self.config.address();
                    let mut endpoints = self.section.peers.clone();
                    endpoints.retain(|peer| *peer != own);
                    endpoints.sort();
                    tracing::info!("the Region is founded, and this node enters it");
                    return self
                        .waiting
                        .admit(
                            Entry { admission, invitation_key, endpoints, member_keys: Vec::new() },
                            None,
                        )
                        .await;
                }
            };
            if let Some((entry, invitation)) = invitation_file.join(self.config, self.waiting).await
            {
                tracing::info!("this node has used its invitation, and enters the Region");
                return self.waiting.admit(entry, Some(invitation)).await;
            }
            self.waiting.set_reason(match invitation_file.problem() {
                Some(problem) => format!("{reason}. The invitation file does not help: {problem}"),
                None => reason,
            });
            RealEnv.sleep(ROUND_INTERVAL).await;
        }
    }
}
