//! Scenes between Regions. Like those of one Region (`crate::scenes`), each stages the critical
//! moment of one rule, without other faults.
//!
//! A scene begins with the keys of every run. The first has its primary in [`HERE`], and replicas
//! in both other Regions. The second has its primary in [`THERE`], and a replica in [`THIRD`]. The
//! last exists only in [`THIRD`].

use std::sync::Arc;
use std::time::Duration;

use keyward_api::{DecryptRequest, EncryptRequest, Response};
use keyward_model::{ErrorCode, KeyId};

use super::callers::MultiRegionChange;
use super::{HERE, Regions, RegionsPlan, THERE, THIRD, faults, final_checks};
use crate::cluster::operator;
use crate::invariants::regions_agree;
use crate::rng::{RngStream, SimRng};
use crate::sleep;

/// The pause between two checks of whether a state is reached.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for a state. A pull that was lost takes 6 s to time out.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
/// How soon after a scene the Regions must agree. Every node runs, so only lost pulls delay that.
/// This is shorter than the 30 s after which a Region pulls from another node, which would hide a
/// node that responds wrongly.
const AGREE_WITHIN: Duration = Duration::from_secs(15);
/// After this, every pull that was waiting for changes has its response.
const LONG_POLL_OVER: Duration = Duration::from_millis(1100);
/// The changes that a Region loses with its disks: more than it makes until the scene ends.
const LOST_CHANGES: i32 = 30;

/// Where a ciphertext names its material (`docs/decisions/0002-ciphertext-format.md`).
const MATERIAL_ID_OFFSET: usize = 18;
/// How many calls go to random nodes of a Region, so that its followers get some too.
const DECRYPTS: usize = 20;

/// The number of replicas that are queued ahead of a revocation.
const BULK_KEYS: usize = 40;

/// A simulation that stages one rare situation between Regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionsScene {
    /// A lost primary comes back with changes, after two more primaries.
    ReturningPrimary,
    /// An update of an earlier epoch arrives after that epoch's primary has deleted its key.
    LateEpoch,
    /// A Region disables a principal, and then receives an update from before that.
    LateEnabling,
    /// The primary is offered to a disabled replica.
    DeclinedOffer,
    /// The node that other Regions pull from stops leading. Then a key is rotated.
    FormerLeader,
    /// A Region comes back with old disks, and makes a change.
    RestoredRegion,
    /// A Region comes back with old disks, and cannot reach the Region that has a later material.
    AwaitedMaterial,
    /// After a promotion, one primary creates a replica, and the other one rotates the key.
    UnknownReplica,
    /// A Region deletes its replica, gets a new one, and becomes the primary.
    SecondReplica,
    /// A revocation follows many new replicas over a slow link.
    SlowLink,
}

impl RegionsScene {
    /// Returns the plan of Regions without random faults, with the machines and callers that the
    /// scene needs.
    pub(super) fn plan(self, seed: u64) -> RegionsPlan {
        let machines = match self {
            Self::FormerLeader => [3, 1, 1],
            Self::AwaitedMaterial => [1, 1, 3],
            _ => [1, 1, 1],
        };
        let cross_region_callers = matches!(self, Self::LateEnabling | Self::SlowLink);
        RegionsPlan { cross_region_callers, ..RegionsPlan::calm(seed, machines) }
    }

    /// Plays the scene to its end. Then restores all links, and checks that the Regions agree.
    pub(super) async fn play(self, regions: &Arc<Regions>, seed: u64) {
        let rng = SimRng::new(seed, RngStream::Scene);
        if (SceneContext { regions, rng }).play(self).await.is_none() {
            let differences = regions_agree::differences(regions);
            let what = format!("THE SCENE DID NOT REACH ITS MOMENT: {differences:?}");
            return regions.add_violation(what);
        }
        faults::heal(regions);
        final_checks::must_agree_within(regions, AGREE_WITHIN).await;
    }
}

/// The Regions of a scene. Its steps return `None` if a state was not reached.
struct SceneContext<'a> {
    regions: &'a Arc<Regions>,
    rng: SimRng,
}

impl SceneContext<'_> {
    async fn play(&mut self, scene: RegionsScene) -> Option<()> {
        let keys = self.regions.model.lock().keys.clone();
        let (replicated, single) = (*keys.first()?, *keys.last()?);
        self.until(|| regions_agree::differences(self.regions).is_empty()).await?;
        sleep(self.rng.between_ms(100, 600)).await;
        match scene {
            RegionsScene::ReturningPrimary => self.a_returning_primary(replicated).await,
            RegionsScene::LateEpoch => self.a_late_epoch(replicated).await,
            RegionsScene::LateEnabling => self.a_late_enabling().await,
            RegionsScene::DeclinedOffer => self.a_declined_offer(replicated).await,
            RegionsScene::FormerLeader => self.a_former_leader(replicated).await,
            RegionsScene::RestoredRegion => self.a_restored_region(single).await,
            RegionsScene::AwaitedMaterial => self.an_awaited_material(*keys.get(1)?).await,
            RegionsScene::UnknownReplica => self.an_unknown_replica(*keys.get(1)?).await,
            RegionsScene::SecondReplica => self.a_second_replica(replicated).await,
            RegionsScene::SlowLink => self.a_slow_link().await,
        }
    }

    /// The primary's Region is isolated, and acknowledges changes. Another Region is promoted in
    /// its place, and moves the primary to the third one. The first Region never sees the epoch
    /// that overruled its changes, and must still report them as lost. All Regions must get the
    /// material of its rotation.
    async fn a_returning_primary(&self, key: KeyId) -> Option<()> {
        for other in [THERE, THIRD] {
            self.regions.inter_region.cut(HERE, other);
            self.regions.inter_region.cut(other, HERE);
        }
        self.change(HERE, MultiRegionChange::SetRotation(key, Some(180))).await?;
        self.change(HERE, MultiRegionChange::Rotate(key)).await?;
        faults::must_promote(self.regions, THERE, HERE).await.then_some(())?;
        // The invariants must see this epoch, which may end before their next regular check.
        self.regions.check();
        self.move_primary(key, THERE, THIRD).await
    }

    /// The third Region receives a change, and then nothing more. The primary moves, and its former
    /// Region deletes the key. Only then does the new primary pull that change from the third
    /// Region. The change names a primary that no longer exists, and must not count as the latest.
    async fn a_late_epoch(&self, key: KeyId) -> Option<()> {
        self.block_pulls(&[(THERE, THIRD)]).await;
        self.change(HERE, MultiRegionChange::SetRotation(key, Some(180))).await?;
        self.until_pulled(THIRD, HERE).await?;
        let third_is_behind = [(THIRD, HERE), (THIRD, THERE)];
        self.block_pulls(&third_is_behind).await;
        self.move_primary(key, HERE, THERE).await?;
        self.change(HERE, MultiRegionChange::ScheduleDeletion(key)).await?;
        faults::advance(self.regions, HERE).await;
        let is_deleted = || self.regions.leaders_state(HERE).is_some_and(|s| s.key(&key).is_none());
        self.until(is_deleted).await?;
        self.regions.inter_region.network.heal();
        self.block_pulls(&third_is_behind).await;
        self.until_pulled(THERE, THIRD).await
    }

    /// The home Region of a principal disables and enables it. Another Region has not heard of
    /// that, and disables the principal too. Then it receives the home Region's update, which knows
    /// nothing of its disabling, and so must not undo it.
    async fn a_late_enabling(&self) -> Option<()> {
        let (regions, caller) = (self.regions, HERE);
        let others_are_behind = [(HERE, THERE), (THIRD, THERE)];
        self.block_pulls(&[others_are_behind, [(THERE, HERE), (THERE, THIRD)]].concat()).await;
        for (region, disabled) in [(HERE, true), (HERE, false), (THERE, true)] {
            regions.set_disabled(region, caller, disabled).await.then_some(())?;
        }
        regions.inter_region.network.heal();
        self.block_pulls(&others_are_behind).await;
        self.until_pulled(THERE, HERE).await?;
        regions.call_as(THERE, caller).await;
        Some(())
    }

    /// The primary is offered to a Region whose replica is disabled. That Region declines, and the
    /// primary must not wait for it forever.
    async fn a_declined_offer(&self, key: KeyId) -> Option<()> {
        self.change(THERE, MultiRegionChange::SetEnabled(key, false)).await?;
        // The call may fail. What matters is that the offer was declined.
        self.regions.change(HERE, &MultiRegionChange::MovePrimary(key, THERE)).await;
        let declined = || self.regions.leaders_state(THERE)?.multi_region(&key)?.declined_offer;
        self.until(|| declined().is_some()).await
    }

    /// Leadership in the primary's Region is transferred, and a key is rotated. The rotation waits
    /// until the pulls of other Regions confirm the new material. So they must reach the new
    /// leader.
    async fn a_former_leader(&self, key: KeyId) -> Option<()> {
        let cluster = &self.regions.clusters[HERE];
        let transfer = cluster.operate(cluster.leader()?, |kms| async move {
            kms.operate("TransferLeadership", &operator(), STEP_TIMEOUT, |call| {
                kms.cluster.transfer_leadership(call, None)
            })
            .await
        });
        transfer.await.ok()?;
        self.change(HERE, MultiRegionChange::Rotate(key)).await
    }

    /// A Region makes many changes, and comes back with disks from before them. Then it replicates
    /// a key. That change lies before the cursors of the other Regions, and must still reach them.
    async fn a_restored_region(&mut self, key: KeyId) -> Option<()> {
        let copy = self.regions.clusters[THIRD].copy_of(0);
        for days in 100..100 + LOST_CHANGES {
            self.change(THIRD, MultiRegionChange::SetRotation(key, Some(days))).await?;
        }
        self.until_pulled(HERE, THIRD).await?;
        faults::restore(self.regions, &mut self.rng, THIRD, &copy).await;
        self.change(THIRD, MultiRegionChange::Replicate(key, HERE)).await
    }

    /// A Region comes back with disks from before a rotation, and catches up only with a Region
    /// that lacks the key. It must not call the new material lost. Once it has caught up with the
    /// key's primary too, it must decrypt, and reject a material that never existed.
    async fn an_awaited_material(&self, key: KeyId) -> Option<()> {
        let (regions, cluster) = (self.regions, &self.regions.clusters[THIRD]);
        let copies: Vec<_> = cluster.machines().map(|index| cluster.copy_of(index)).collect();
        self.change(THERE, MultiRegionChange::Rotate(key)).await?;
        let is_rotated = || {
            let state = regions.leaders_state(THERE)?;
            state.key(&key).map(|it| it.materials.len() > 1 && it.pending_material().is_none())
        };
        self.until(|| is_rotated() == Some(true)).await?;
        self.until_pulled(THIRD, THERE).await?;
        self.until_pulled(HERE, THIRD).await?;
        let encrypt =
            EncryptRequest { key_id: key.to_string(), plaintext: vec![1], ..Default::default() };
        let encrypted = regions.call_region(THERE, encrypt.into(), STEP_TIMEOUT).await?;
        let Ok(Response::Encrypt(encrypted)) = &encrypted else { return None };
        let mut blob = encrypted.ciphertext_blob.clone();

        self.block_pulls(&[(THIRD, THERE)]).await;
        regions.check();
        for (index, copy) in copies.iter().enumerate() {
            cluster.swap_disks(index, Some(copy), false);
        }
        regions.expect_losses(THIRD);
        cluster.machines().for_each(|index| cluster.boot(index));
        // The Region notices its old disks when another one pulls from it.
        let serves = |index| {
            let Some(running) = cluster.running(index) else { return false };
            let has_noticed = running.kms.node().admit_now().is_ok_and(|it| it.history.is_some());
            has_noticed && running.kms.links.is_admitted()
        };
        self.until(|| cluster.machines().all(serves)).await?;
        self.expect_decrypts(&blob, Some(ErrorCode::KeyUnavailableException)).await?;

        regions.inter_region.network.heal();
        self.until(|| regions_agree::differences(regions).is_empty()).await?;
        sleep(LONG_POLL_OVER * 2).await;
        self.expect_decrypts(&blob, None).await?;
        blob[MATERIAL_ID_OFFSET] ^= 1;
        self.expect_decrypts(&blob, Some(ErrorCode::InvalidCiphertextException)).await
    }

    /// Checks that the nodes of [`THIRD`] decrypt a ciphertext, or fail with the given error.
    async fn expect_decrypts(&self, blob: &[u8], expected: Option<ErrorCode>) -> Option<()> {
        for _ in 0..DECRYPTS {
            let request = DecryptRequest { ciphertext_blob: blob.to_vec(), ..Default::default() };
            let error = self.regions.call_region(THIRD, request.into(), STEP_TIMEOUT).await?.err();
            if error.as_ref().map(|it| it.code) != expected {
                let what = format!("A WRONG ERROR after old disks: {error:?}, not {expected:?}");
                self.regions.add_violation(what);
                break;
            }
        }
        Some(())
    }

    /// A promotion leaves a key with two primaries. One creates a replica, which is then cut off. The
    /// other one, which pulls from nobody, rotates the key, and the first confirms the material. The
    /// material must not encrypt, whichever of the two is the promoted one.
    async fn an_unknown_replica(&mut self, key: KeyId) -> Option<()> {
        let regions = self.regions;
        let (creator, rotator) = self.rng.pick(&[(THERE, THIRD), (THIRD, THERE)]);
        self.block_pulls(&[(rotator, creator), (rotator, HERE)]).await;
        if creator == THIRD {
            faults::must_promote(regions, THIRD, THERE).await.then_some(())?;
        }
        // The call may wait in vain for the other Region's report.
        regions.change(creator, &MultiRegionChange::Replicate(key, HERE)).await;
        let materials = |region| Some(regions.leaders_state(region)?.key(&key)?.materials.len());
        self.until(|| materials(HERE).is_some()).await?;
        self.block_pulls(&[(HERE, creator), (HERE, rotator)]).await;
        if rotator == THIRD {
            faults::must_promote(regions, THIRD, THERE).await.then_some(())?;
        }
        self.change(rotator, MultiRegionChange::Rotate(key)).await?;
        self.until(|| materials(creator) > materials(HERE)).await?;
        sleep(LONG_POLL_OVER * 2).await;
        regions.check();
        // The rotator now learns of the replica, and must wait for it.
        regions.inter_region.network.heal();
        self.block_pulls(&[(HERE, creator), (HERE, rotator)]).await;
        self.until_pulled(rotator, creator).await
    }

    /// The other Regions keep the record of the first replica's deletion. When the new primary reads
    /// it in their feeds, it must not respond with a change.
    async fn a_second_replica(&self, key: KeyId) -> Option<()> {
        let has_key = || Some(self.regions.leaders_state(THERE)?.key(&key).is_some());
        self.change(THERE, MultiRegionChange::ScheduleDeletion(key)).await?;
        faults::advance(self.regions, THERE).await;
        self.until(|| has_key() == Some(false)).await?;
        self.until_pulled(HERE, THERE).await?;
        self.change(HERE, MultiRegionChange::Replicate(key, THERE)).await?;
        self.until(|| has_key() == Some(true)).await?;
        self.change(HERE, MultiRegionChange::MovePrimary(key, THERE)).await?;
        self.until(|| self.regions.primary_of(&key) == Some(THERE)).await
    }

    /// The link has 100 kbit/s. The revocation must arrive first, and then all the keys.
    async fn a_slow_link(&self) -> Option<()> {
        let (regions, network) = (self.regions, &self.regions.inter_region);
        self.block_pulls(&[(THERE, HERE), (THERE, THIRD)]).await;
        for _ in 0..BULK_KEYS {
            self.change(HERE, MultiRegionChange::Create).await?;
            let key = *regions.model.lock().keys.last()?;
            self.change(HERE, MultiRegionChange::Replicate(key, THERE)).await?;
        }
        regions.set_disabled(HERE, HERE, true).await.then_some(())?;
        let (home, before) =
            (regions.leaders_state(HERE)?, regions.leaders_state(THERE)?.key_count());
        let revoked = home.principals().find(|it| it.is_disabled())?.arn.clone();
        network.network.heal();
        network.block_connections(THERE, THIRD);
        network.limit_bandwidth(HERE, THERE, 12_500);
        let is_known = || {
            Some(
                regions
                    .leaders_state(THERE)?
                    .principal_of(&home.region_id(), &revoked)?
                    .is_disabled(),
            )
        };
        self.until(|| is_known() == Some(true)).await?;
        if regions.leaders_state(THERE)?.key_count() > before {
            regions.add_violation("A REVOCATION WAITS BEHIND NEW REPLICAS".to_owned());
        }
        self.until_pulled(THERE, HERE).await
    }

    // --- Steps.

    async fn until(&self, condition: impl Fn() -> bool) -> Option<()> {
        let end = self.regions.world.now() + STEP_TIMEOUT;
        while !condition() {
            if self.regions.world.now() > end {
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
        Some(())
    }

    /// Waits until the Region `reader` has applied the whole feed of `source`.
    async fn until_pulled(&self, reader: usize, source: usize) -> Option<()> {
        let regions = self.regions;
        let has_pulled = || {
            let cursor = regions.leaders_state(reader)?.peer_region(regions.name(source))?.cursor;
            Some(cursor.index >= regions.leaders_state(source)?.feed_head())
        };
        self.until(|| has_pulled() == Some(true)).await
    }

    /// Repeats a change until it is acknowledged.
    async fn change(&self, region: usize, change: MultiRegionChange) -> Option<()> {
        let end = self.regions.world.now() + STEP_TIMEOUT;
        while !self.regions.change(region, &change).await {
            if self.regions.world.now() > end {
                return None;
            }
            sleep(POLL_INTERVAL * 10).await;
        }
        Some(())
    }

    /// Moves the primary, and waits until both Regions know that the move is complete.
    async fn move_primary(&self, key: KeyId, from: usize, to: usize) -> Option<()> {
        self.change(from, MultiRegionChange::MovePrimary(key, to)).await?;
        self.until(|| self.regions.primary_of(&key) == Some(to)).await?;
        self.until_pulled(from, to).await?;
        self.until_pulled(to, from).await
    }

    /// Keeps the first Region of each pair from pulling the feed of the second.
    async fn block_pulls(&self, pairs: &[(usize, usize)]) {
        for (reader, source) in pairs {
            self.regions.inter_region.block_connections(*reader, *source);
        }
        sleep(LONG_POLL_OVER).await;
    }
}
