//! Opens all stored key material now and then, so that damage is found while another node or a backup
//! still has a good copy.

use std::sync::Arc;
use std::time::Duration;

use keyward_hsm::{HsmError, Sealed, SealedToken};
use keyward_model::{KeyId, KeyMaterialId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::State;

use super::Cluster;

/// A pass pauses after this many materials. So a million take an hour and a half.
const BATCH: usize = 20;
const BATCH_PAUSE: Duration = Duration::from_millis(100);
const PASS_INTERVAL: Duration = Duration::from_secs(6 * 3600);
/// The interval after a pass that could not open everything.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A material that does not open gets a second look after this time, because it may just have been
/// deleted, or sealed again.
const SECOND_LOOK_DELAY: Duration = Duration::from_secs(2);
/// Without a complete pass for this long, the node reports that.
const UNCHECKED_MAX: Duration = Duration::from_secs(2 * 24 * 3600);

/// The results of the passes since this node started.
#[derive(Default)]
pub(super) struct Passes {
    /// When the last pass ended that has opened everything, in boot time.
    passed: Option<Duration>,
    overdue_at: Option<Duration>,
    damage: Option<String>,
}

impl Passes {
    pub(super) fn fault(&self, now: Duration) -> Option<String> {
        let overdue =
            "it has not opened all its key material for two days: see `keyward root list`";
        self.damage.clone().or_else(|| (self.overdue_at? < now).then(|| overdue.to_owned()))
    }
}

enum Flaw {
    /// This node cannot tell now, for example because its root is sealed.
    Unknown,
    Damaged(String),
}

impl<E: NodeEnv> Cluster<E> {
    /// Checks the stored key material, until the node stops.
    pub fn watch_stored_material(self: &Arc<Self>) {
        self.host.env().spawn(Arc::clone(self).run_passes());
    }

    /// Returns when the last complete pass ended. A clock that was wrong then does not matter.
    pub(super) fn material_checked(&self) -> Option<Timestamp> {
        let age = self.host.boot_now().saturating_sub(self.passes.lock().passed?);
        Some(Timestamp(self.host.now().0 - i64::try_from(age.as_millis()).ok()?))
    }

    async fn run_passes(self: Arc<Self>) {
        let host = &self.host;
        self.passes.lock().overdue_at = Some(host.boot_now() + UNCHECKED_MAX);
        while !host.node.is_stopped() {
            let has_keys =
                |state: Arc<State>| state.domain_keys.keys().any(|id| host.hsm.has_domain_key(*id));
            let pause = match host.node.admit_now().is_ok_and(has_keys) {
                false => Duration::from_secs(1),
                true if self.run_pass().await => PASS_INTERVAL,
                true => RETRY_INTERVAL,
            };
            host.env().sleep(pause).await;
        }
    }

    /// Tries to open all stored key material once. Returns whether all of it could be opened.
    async fn run_pass(&self) -> bool {
        let (host, mut after, mut count, mut suspects) = (&self.host, None, 0, Vec::new());
        while let Some(key) = { host.node.state().keys_after(after).next().cloned() } {
            after = Some((key.account, key.id));
            // A token holds the whole of a key pair.
            let is_here = key.store.is_none() || key.key_type.is_symmetric_encryption();
            for material in if is_here { &key.materials[..] } else { &[] } {
                if self.open_material(key.id, material.id).await.is_err() {
                    suspects.push((key.id, material.id));
                }
                self.pace(&mut count).await;
            }
        }
        if !suspects.is_empty() {
            host.env().sleep(SECOND_LOOK_DELAY).await;
        }
        let (mut is_complete, mut damaged, mut first) = (true, 0, None);
        for (key, material) in suspects {
            let result = self.open_material(key, material).await;
            is_complete &= result.is_ok();
            if let Err(Flaw::Damaged(why)) = result {
                damaged += 1;
                first.get_or_insert((key, why));
            }
            self.pace(&mut count).await;
        }
        if let Some((key, why)) = first {
            self.passes.lock().damage = Some(format!(
                "its copy of key {key} is damaged ({why}; {damaged} materials in all): see \"Stored material is damaged\" in docs/operate/troubleshooting.md"
            ));
        } else if is_complete {
            let (passed, overdue_at) =
                (Some(host.boot_now()), Some(host.boot_now() + UNCHECKED_MAX));
            *self.passes.lock() = Passes { passed, overdue_at, damage: None };
        }
        is_complete
    }

    async fn pace(&self, count: &mut usize) {
        *count += 1;
        if count.is_multiple_of(BATCH) {
            self.host.env().sleep(BATCH_PAUSE).await;
        }
    }

    /// Checks that a material's sealed token opens. Uses only domain keys that are already open, so
    /// that a pass puts no load on a root.
    async fn open_material(&self, key: KeyId, material: KeyMaterialId) -> Result<(), Flaw> {
        let token = self.host.node.token(material).await;
        let state = self.host.node.state();
        if !state.has_token(&key, &material) {
            return Ok(());
        }
        let token = token.map_err(|error| Flaw::Damaged(error.to_string()))?;
        let token = token.ok_or_else(|| Flaw::Damaged("the sealed token is missing".to_owned()))?;
        self.host
            .hsm
            .check(Sealed::Material(key, material), &SealedToken::from_bytes(token))
            .map_err(|error| match error {
                HsmError::DomainKeyNotOpen(id) if state.domain_keys.contains_key(&id) => {
                    Flaw::Unknown
                }
                HsmError::RootsUnavailable { .. }
                | HsmError::FaultyMemory
                | HsmError::DamagedDomainKey(_)
                | HsmError::Arena(_) => Flaw::Unknown,
                _ => Flaw::Damaged(error.to_string()),
            })
    }
}
