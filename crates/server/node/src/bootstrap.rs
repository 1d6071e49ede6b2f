//! A node that founds or joins its Region by itself (`docs/operate/bootstrap.md`).
//! `keyward_founding` decides what the peers do. This module gives it a disk, a network and keys.
//!
//! # Files
//! * `inputs.rs` reads the files that the section `[bootstrap]` names.
//! * `waiting.rs` runs while the node has no certificate. `invitation_file.rs` joins meanwhile.
//! * `pads.rs` splits the node's root among the peers.
//! * `messages.rs` has the requests that the secret allows, and `responder.rs` answers them.

pub mod inputs;
mod invitation_file;
pub mod messages;
mod pads;
mod responder;
mod waiting;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use keyward_connection::Terminator;
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_founding::Standing;
use keyward_service::Kms;
use keyward_terminal::Failure;
use tokio::sync::oneshot;

use self::responder::{Responder, Role};
use self::waiting::Waiting;
use crate::config::Config;
use crate::founder::{Draft, Founded};
use crate::setup::record::{PrivateKey, Record, has_stores};
use crate::setup::{entry, preflight};

/// The interval between attempts to enter, after the Region has rejected one.
const REJECTED_INTERVAL: Duration = Duration::from_secs(30);

/// What a node has left to do once it runs.
pub enum Start {
    /// The node has nothing left to do, unless its record says that it has not entered the Region.
    AsMember(Option<Box<Record>>),
    /// The node must create the Region, and admit its peers. Until its record says that it is a member, the Region
    /// is a draft, which a crash discards.
    AsFounder(Box<Draft>, Arc<Waiting>),
    /// The node must create the Region for a command, which gets the result.
    Alone(Box<Draft>, oneshot::Sender<Founded>),
}

/// Removes what an interrupted founding has left. The root and the audit trail stay.
fn discard_draft(config: &Config) -> Result<(), Failure> {
    let data = &config.node.data;
    let stores = ["log", "state"].map(|store| std::fs::remove_dir_all(data.join(store)));
    let files = [crate::credentials::RENEWED, crate::node_key::CURRENT];
    let files = files.map(|file| std::fs::remove_file(data.join(file)));
    let mut errors = stores.into_iter().chain(files).filter_map(Result::err);
    match errors.find(|error| error.kind() != ErrorKind::NotFound) {
        None => Ok(()),
        Some(error) => Err(Failure::new(format!(
            "cannot remove an unfinished Region from {}: {error}",
            data.display()
        ))),
    }
}

/// Checks the files of a node that has yet to get its certificate. Returns whether it is such a node.
pub fn check(config: &Config) -> Result<bool, Failure> {
    let Some(section) = config.bootstrap.as_ref().filter(|_| !has_stores(config)) else {
        return Ok(false);
    };
    if inputs::secret(section.secret_file.as_deref())?.is_some() {
        inputs::plan(section)?;
    }
    Ok(true)
}

/// Returns once the node has its certificate. Returns `None` if `stop` completes first.
pub async fn wait(config: &Config, stop: &mut BoxFuture<'_, ()>) -> Result<Option<Start>, Failure> {
    let record = Record::load(config)?;
    let is_draft = record.as_ref().is_some_and(|record| record.standing == Standing::Founding);
    let has_node =
        record.as_ref().is_some_and(Record::is_member) || has_stores(config) && !is_draft;
    let start = match (&config.bootstrap, record) {
        (Some(section), record) if !has_node => {
            let record = match record {
                Some(record) => record,
                None => {
                    let next =
                        "move its files aside: a node that founds or joins needs it for itself";
                    preflight::check_empty(config).map_err(|failure| failure.next(next))?;
                    Record::new(config)
                }
            };
            if is_draft {
                discard_draft(config)?;
            }
            tokio::select! {
                start = waiting::wait(config, section, record) => start?,
                () = stop => return Ok(None),
            }
        }
        (None, _) if is_draft => {
            return Err(Failure::new("this node was stopped while it founded its Region")
                .next("put the section [bootstrap] back, and it founds the Region again"));
        }
        (_, record) => Start::AsMember(record.map(Box::new)),
    };
    if let Start::AsMember(Some(record)) = &start
        && let Some(entry) = record.entry.as_ref().filter(|_| !has_stores(config))
    {
        for file in record.install(config, entry.certificates())? {
            tracing::info!(file = %file.display(), "moved a file of the lost node aside");
        }
    }
    Ok(Some(start))
}

impl Start {
    /// Creates the Region, or begins to enter it. Call it before the node serves connections.
    pub(crate) async fn finish(
        self,
        config: &Config,
        kms: &Arc<Kms<RealEnv>>,
        tls: &Terminator,
    ) -> Result<(), Failure> {
        let admissions = match self {
            Self::Alone(draft, command) => {
                drop(command.send(draft.found(config, kms).await?));
                Vec::new()
            }
            Self::AsFounder(draft, waiting) => {
                let founded = draft.found(config, kms).await;
                let again = "start the node again, and it tries once more";
                let admissions = founded.map_err(|failure| failure.next(again))?.admissions;
                let kept = admissions.clone();
                let saved = waiting.with_peer(|peer| {
                    peer.disk().forget_key();
                    peer.become_member(kept)
                });
                saved.await.map_err(Failure::new)?;
                tracing::info!(
                    region = %config.node.region,
                    "the Region is founded: `keyward cluster claim` fetches the operator's certificate"
                );
                admissions
            }
            Self::AsMember(None) => Vec::new(),
            Self::AsMember(Some(mut record)) if record.entry.is_some() => {
                if let Some(entry) = &mut record.entry
                    && entry.invitation_key.0.is_empty()
                {
                    let own = tls.files().private_key_der().map_err(Failure::from_error)?;
                    entry.invitation_key = PrivateKey(own.to_vec());
                }
                RealEnv.spawn(enter(*record, Arc::clone(kms)));
                Vec::new()
            }
            Self::AsMember(Some(record)) => match record.standing {
                Standing::Member(admissions) => admissions,
                _ => Vec::new(),
            },
        };
        let Some(section) = config.bootstrap.as_ref().filter(|it| it.secret_file.is_some()) else {
            return Ok(());
        };
        if let Err(error) = inputs::secret(section.secret_file.as_deref()) {
            tracing::warn!(%error, "bootstrap.secret_file is unusable, so `cluster claim` fails");
        }
        let principals = [section.operator()?, section.backup()?];
        Responder::attach(
            section,
            Role::Member { admissions, principals, kms: Arc::clone(kms) },
            tls,
        )
    }
}

/// Asks the Region to add this node, until it has.
async fn enter(mut record: Record, kms: Arc<Kms<RealEnv>>) {
    let node = kms.node();
    let entering = async {
        let Some(entry) = &record.entry else { return };
        loop {
            let report = |error: &keyward_client::CallError, is_news: bool| {
                if is_news {
                    tracing::warn!(why = error.message, "this node has not entered the Region yet");
                }
            };
            let error = match entry.client() {
                Ok(client) => match entry::enter(&client, report).await {
                    Ok(()) => return,
                    Err(error) => error.message,
                },
                Err(failure) => failure.to_string(),
            };
            tracing::error!(
                error,
                "the Region does not admit this node: remove it if it is a member, move its data \
                 directory aside, and give it a new invitation"
            );
            RealEnv.sleep(REJECTED_INTERVAL).await;
        }
    };
    // The Region can have added the node although the response was lost.
    let votes = async {
        while !node.members().iter().any(|member| member.node == node.id() && member.voter) {
            RealEnv.sleep(entry::RETRY_INTERVAL).await;
        }
    };
    tokio::select! {
        biased;
        () = votes => {}
        () = entering => {}
    }
    match RealEnv.blocking(move || record.finish()).await {
        Ok(()) => tracing::info!("this node has entered the Region"),
        Err(error) => {
            tracing::error!(%error, "cannot record that this node has entered the Region")
        }
    }
}
