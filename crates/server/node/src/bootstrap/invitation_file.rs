//! Joins with the invitation in `bootstrap.invitation_file`, which may appear or change at any time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;

use super::waiting::Waiting;
use crate::config::Config;
use crate::setup::entry::{self, Entry};
use crate::setup::invitation;

/// The pause before the same invitation is tried again, if no member has responded.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The pause if it was rejected. Each attempt leaves an audit record.
const REJECTED_INTERVAL: Duration = Duration::from_secs(60);

pub struct InvitationFile {
    path: Option<PathBuf>,
    /// The id of the node's root.
    root: String,
    /// SHA-256 of the content that failed last, and when to try it again.
    failed: Option<([u8; 32], Duration)>,
    problem: Option<String>,
}

impl InvitationFile {
    pub const fn new(path: Option<PathBuf>, root: String) -> Self {
        Self { path, root, failed: None, problem: None }
    }

    /// Returns why the node has not joined with what the file holds.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// Uses the invitation, if there is one. Also returns the fingerprint of its certificate.
    pub async fn join(
        &mut self,
        config: &Config,
        waiting: &Arc<Waiting>,
    ) -> Option<(Entry, [u8; 32])> {
        let path = self.path.as_ref()?;
        let input = match Input::private_file(path, Kind::TOKEN) {
            Ok(input) if !input.bytes().trim_ascii().is_empty() => input,
            other => {
                self.problem = other.err().filter(|e| !e.is_missing()).map(|e| e.to_string());
                self.failed = None;
                return None;
            }
        };
        let content = fingerprint(input.bytes());
        if self
            .failed
            .is_some_and(|(failed, until)| failed == content && RealEnv.boot_now() < until)
        {
            return None;
        }
        let mut pause = REJECTED_INTERVAL;
        let attempt = async {
            let invited = invitation::decode(&input)?;
            invitation::check(config, &invited)?;
            let mut entry = Entry::of(&invited);
            let client = entry.client()?;
            // With the same key, a restarted node gets its certificate although the invitation is used.
            let version = invited.region_version;
            let saved = waiting.with_peer(move |peer| {
                peer.disk().adapt_key(version);
                peer.disk().write().and_then(|()| peer.disk().signing_request())
            });
            let request =
                entry::join_request(config, &invited, saved.await?, self.root.clone()).await?;
            entry.join(&client, request, Duration::ZERO).await.map_err(|error| {
                if error.retryable || error.outcome_unknown {
                    pause = RETRY_INTERVAL;
                }
                Failure::new(error.message)
            })?;
            Ok::<_, Failure>((entry, fingerprint(&invited.certificate)))
        };
        let result = attempt.await;
        if let Err(failure) = &result {
            self.problem = Some(failure.on_one_line(": "));
            self.failed = Some((content, RealEnv.boot_now() + pause));
        }
        result.ok()
    }
}
