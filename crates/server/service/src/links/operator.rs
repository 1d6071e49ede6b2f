//! Region operations for operators: links, promotion, failover and reconciliation.

use std::sync::Arc;
use std::time::Duration;

use keyward_model::{ErrorCode, KeyId, KeyState, KmsError, Region, Timestamp};
use keyward_raft::NodeEnv;
use keyward_regions::{LinkStatus, MissingObjects};
use keyward_state::{
    ChangeToken, Command, Cursor, InitialProperties, LinkTrust, MultiRegionKey, PeerRegion,
    Reconciliation, RegionKey, RegionVersion, State,
};

use super::trust::LISTED_IN_STATUS_MAX;
use super::{
    ALIVE_WITHIN, Decision, ENDPOINTS_MAX, LINK_TIMEOUT, LinkInfo, OFFERS_IN_FLIGHT_MAX,
    POLL_INTERVAL, PROMOTIONS_PER_COMMAND, PeerBundle, RegionLinks, RegionsStatus,
};
use crate::access::call::OperatorCall;
use crate::emulation::is_development;
use crate::errors::{hsm_error, internal_error, invalid_state, not_initialized};
use crate::messages::{LeaderCommand, LeaderResponse, LinkReport};
use crate::resolve::{host_of, region_name};

impl<E: NodeEnv> RegionLinks<E> {
    /// Returns this Region's peer bundle. The operators of another Region need it to approve this
    /// one.
    pub async fn peer_bundle(&self, call: OperatorCall) -> Result<PeerBundle, KmsError> {
        let state = call.state;
        if state.region_key().is_none() {
            let domain = self.host.active_domain_key(&state).await?;
            let (public_key, private_key) = self
                .host
                .hsm
                .generate_region_key(domain, keyward_hsm::RegionKey::Transfer)
                .map_err(|e| hsm_error(&e))?;
            let key = RegionKey { public_key, private_key };
            self.host.change(call.deadline, Command::SetRegionKey { key }).await?;
        }
        let state = self.host.node.admit(self.host.remaining(call.deadline)).await.unwrap_or(state);
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let key = state.region_key().as_ref().ok_or_else(|| {
            KmsError::unknown_outcome(
                "the Region's key was created, but this node has not applied the change yet",
            )
        })?;
        let issued = self
            .certificates
            .authority(&state)
            .await?
            .attest_region_key(
                &key.public_key,
                &facts.region,
                facts.region_id,
                is_development(&state),
                &*self.host.entropy,
                self.host.now(),
            )
            .map_err(|e| internal_error("failed to attest the Region's key", &e))?;
        Ok(PeerBundle {
            region: facts.region.clone(),
            region_id: facts.region_id,
            ca_certificate: facts.ca_certificate.clone(),
            attestation: issued.certificate,
            endpoints: self.host.node.members().into_iter().map(|member| member.address).collect(),
        })
    }

    /// Approves another Region by its peer bundle. If the Region is approved already, this updates
    /// its data. Without `trust`, a new link is wide, and an existing one grants what it did.
    pub async fn add_region(
        &self,
        call: OperatorCall,
        ca_certificate: Vec<u8>,
        attestation: &[u8],
        endpoints: Vec<String>,
        trust: Option<LinkTrust>,
    ) -> Result<(Region, [u8; 16]), KmsError> {
        if endpoints.is_empty() || endpoints.len() > ENDPOINTS_MAX {
            return Err(KmsError::validation(format!(
                "the other Region has {} endpoints: specify 1 to {ENDPOINTS_MAX}, as host:port",
                endpoints.len()
            )));
        }
        endpoints.iter().try_for_each(|endpoint| host_of(endpoint).map(drop))?;
        let attested = keyward_authority::verify_attestation(attestation, &ca_certificate)?;
        if attested.is_for_development && !is_development(&call.state) {
            return Err(KmsError::validation(format!(
                "{} is a development Region, whose credentials and keys can be public: link it only with other development Regions",
                attested.region
            )));
        }
        // A production Region of a release before 0.13.0 would accept its side of the link.
        let linked = call.state.peer_region(&attested.region).map(|peer| peer.region_id);
        if !attested.is_for_development
            && is_development(&call.state)
            && linked != Some(attested.region_id)
        {
            return Err(KmsError::validation(format!(
                "a development Region cannot link with a production Region: if {} is for development, get its peer bundle from keyward 0.13.0 or later",
                attested.region
            )));
        }
        // An invalid key is rejected now, and not when material must be sealed to it.
        if attested.public_key.len() != 65 {
            return Err(KmsError::validation(
                "the public key of the peer bundle is not an uncompressed P-256 point",
            ));
        }
        // Principals are known by the id of their Region, which must lead to one link.
        let own = call.state.region.iter().map(|facts| (&facts.region, facts.region_id));
        let mut known =
            own.chain(call.state.peer_regions().map(|one| (&one.region, one.region_id)));
        if let Some((other, _)) =
            known.find(|(name, id)| *id == attested.region_id && **name != attested.region)
        {
            return Err(KmsError::validation(format!(
                "the peer bundle of {} has the id of {other}: get a new one from its operator",
                attested.region
            )));
        }
        // This Region needs a key for its own side of the link.
        self.peer_bundle(call.clone()).await?;
        let peer = PeerRegion {
            region: attested.region.clone(),
            region_id: attested.region_id,
            ca_certificate,
            public_key: attested.public_key,
            endpoints,
            approved: Timestamp(0),
            cursor: Cursor::default(),
            version: RegionVersion::default(),
            trust,
            is_lost: false,
        };
        self.host.change(call.deadline, Command::AddRegion { peer }).await?;
        Ok((attested.region, attested.region_id))
    }

    /// Returns whether a linked Region has replaced this authority (DER). Fails if so, unless that Region was restored.
    pub fn check_authority(
        &self,
        call: &OperatorCall,
        certificate: &[u8],
        is_restored: bool,
    ) -> Result<bool, KmsError> {
        let mut peers = call.state.peer_regions().filter(|peer| peer.ca_certificate != certificate);
        let replacer = peers.find(|peer| {
            let former = call.state.former_authorities().get(&peer.region_id);
            former.into_iter().flatten().any(|it| it.certificate == certificate)
        });
        match replacer {
            Some(peer) if !is_restored => Err(KmsError::validation(format!(
                "{} has replaced the CA in this peer bundle, so its key may be in the wrong hands: get the current \
                 bundle from that Region's operator. If the Region was restored from an earlier backup, pass --restored",
                peer.region
            ))),
            _ => Ok(replacer.is_some()),
        }
    }

    /// Removes the link with a Region that is permanently lost.
    pub async fn forget_region(&self, call: OperatorCall, region: &str) -> Result<(), KmsError> {
        let region = region_name(region)?;
        self.host.change(call.deadline, Command::ForgetRegion { region }).await.map(drop)
    }

    /// Returns the status of this Region and its links, and which Regions have applied `change`.
    pub async fn regions_status(
        &self,
        call: OperatorCall,
        change: Option<&str>,
    ) -> Result<RegionsStatus, KmsError> {
        let change: Option<ChangeToken> = change.map(str::parse).transpose()?;
        let state = call.state;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let reports = self.link_reports(call.deadline).await?;
        let here = state.multi_region_keys().filter(|row| row.replication.is_some());
        let (mut keys, mut primaries) = (0, 0);
        for row in here {
            keys += 1;
            primaries += u64::from(row.primary() == Some(&facts.region));
        }
        let links = reports.into_iter().filter_map(|link| {
            let peer = state.peer_region(&link.region)?;
            let theirs =
                state.multi_region_keys().filter(|row| row.primary() == Some(&link.region));
            let primaries = theirs.count() as u64;
            let has = |change: &ChangeToken| {
                change.region == facts.region
                    && link.taken.history == change.history
                    && link.taken.index >= change.index
            };
            let has_change = change.as_ref().map(has);
            Some(LinkInfo {
                link: link.into_status(),
                endpoints: peer.endpoints.clone(),
                version: peer.version,
                primaries,
                has_change,
                trust: peer.trust.clone(),
                exposed: self.exposed(&state, &peer.region, LISTED_IN_STATUS_MAX),
            })
        });
        Ok(RegionsStatus {
            region: facts.region.clone(),
            region_id: facts.region_id,
            history: state.history_id(),
            keys,
            primaries,
            links: links.collect(),
            reconciliations: state.keys_to_reconcile() as u64,
            admitted: self.is_admitted(),
        })
    }

    pub(crate) async fn link_reports(
        &self,
        deadline: Duration,
    ) -> Result<Vec<LinkReport>, KmsError> {
        match self.host.run_on_leader(LeaderCommand::Links, deadline).await? {
            LeaderResponse::Links(links) => Ok(links),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    /// Returns the status of the links. Only the leader's status is current. Another node returns
    /// the status from when it last led.
    #[must_use]
    pub fn link_status(&self) -> Vec<LinkStatus> {
        let (state, now) = (self.host.node.state(), self.host.boot_now());
        self.links.status(&state, now, self.host.node.region_now().0)
    }

    /// Returns whether a history of `region` that this Region does not follow keeps pulling from
    /// this node.
    #[must_use]
    pub fn has_other_history(&self, region: &Region) -> bool {
        self.links.get(region).has_other_history(self.host.boot_now())
    }

    /// Returns the status of all links as the leader.
    pub(crate) fn collect_link_reports(&self) -> Vec<LinkReport> {
        let (links, state) = (self.link_status(), self.host.node.state());
        let report = |link: LinkStatus| LinkReport {
            taken: self.links.applied(&link.region, &state),
            missing_objects: match state.version() >= RegionVersion::MISSING_OBJECTS {
                true => self.links.get(&link.region).missing_objects,
                false => MissingObjects::default(),
            },
            region: link.region,
            last_contact_ms: link.last_contact_ms,
            last_pull_ms: link.last_pull_ms,
            failing: link.failing,
            behind: link.behind,
            behind_ms: link.behind_ms,
            unshipped: link.unshipped,
            unshipped_ms: link.unshipped_ms,
        };
        links.into_iter().map(report).collect()
    }

    /// Promotes the replicas in this Region whose primaries are in the Region `lost`. Returns the
    /// number of keys.
    pub async fn promote_region(
        &self,
        call: OperatorCall,
        lost: &str,
        force: bool,
    ) -> Result<u64, KmsError> {
        let lost = region_name(lost)?;
        self.run_counting_on_leader(LeaderCommand::PromoteRegion { lost, force }, call.deadline)
            .await
    }

    /// Offers the primaries of all keys to another Region. If `to` is this Region, it withdraws all
    /// open offers instead. Returns the number of keys.
    pub async fn fail_over(&self, call: OperatorCall, to: &str) -> Result<u64, KmsError> {
        let to = region_name(to)?;
        self.run_counting_on_leader(LeaderCommand::FailOver { to }, call.deadline).await
    }

    async fn run_counting_on_leader(
        &self,
        command: LeaderCommand,
        deadline: Duration,
    ) -> Result<u64, KmsError> {
        match self.host.run_on_leader(command, deadline).await? {
            LeaderResponse::Count(count) => Ok(count),
            other => Err(internal_error("unexpected response type", &format!("{other:?}"))),
        }
    }

    pub(crate) async fn promote_region_as_leader(
        &self,
        lost: &Region,
        force: bool,
        deadline: Duration,
    ) -> Result<u64, KmsError> {
        let state = self.host.node.state();
        if state.peer_region(lost).is_none() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("this Region has no link with {lost}; `keyward region status` lists them"),
            ));
        }
        let theirs = |row: &&Arc<MultiRegionKey>| {
            row.primary() == Some(lost)
                || row
                    .replication
                    .as_ref()
                    .is_some_and(|here| here.former_primary.as_ref() == Some(lost))
        };
        let keys: Vec<KeyId> =
            state.multi_region_keys().filter(theirs).map(|row| row.key).collect();
        let link = self.links.get(lost);
        let last_response = [link.last_contact, link.last_pull].into_iter().flatten().max();
        let since = last_response.map(|at| self.host.boot_now().saturating_sub(at));
        if let Some(since) = since.filter(|since| *since < ALIVE_WITHIN && !force) {
            return Err(invalid_state(format!(
                "{lost} is alive: it responded {} ms ago. If {} keys were promoted here now, the \
                 changes that it acknowledges meanwhile would be overwritten and reported. \
                 `keyward region fail-over` moves them without loss. --force promotes them anyway",
                since.as_millis(),
                keys.len()
            )));
        }
        // Even without a key, one command records that the Region is lost.
        for chunk in keys.chunks(PROMOTIONS_PER_COMMAND).chain(keys.is_empty().then_some(&[][..])) {
            let command = Command::Promote { lost: lost.clone(), keys: chunk.to_vec() };
            self.host.change(deadline, command).await?;
        }
        tracing::warn!(%lost, keys = keys.len(), "promoted the replicas of a lost Region's keys");
        Ok(keys.len() as u64)
    }

    /// Rejects a planned failover to a Region that does not respond, or that does not pull changes
    /// from this one. Otherwise the keys would stay in the state Updating until that Region
    /// responds.
    async fn check_link(
        &self,
        state: &State,
        to: &Region,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        if state.peer_region(to).is_none() {
            return Err(KmsError::new(
                ErrorCode::NotFoundException,
                format!("this Region has no link with {to}; `keyward region status` lists them"),
            ));
        }
        let env = self.host.env();
        // A new leader does not know the status of its links before the first pulls. So wait a
        // little.
        let until = (env.boot_now() + LINK_TIMEOUT).min(deadline.saturating_sub(LINK_TIMEOUT / 2));
        loop {
            let (link, now) = (self.links.get(to), env.boot_now());
            let is_recent =
                |at: Option<Duration>| at.is_some_and(|at| now.saturating_sub(at) < ALIVE_WITHIN);
            if is_recent(link.last_contact) && is_recent(link.last_pull) {
                return Ok(());
            }
            if now >= until {
                let why = match (is_recent(link.last_contact), link.failing) {
                    (true, _) => "it does not pull changes from this Region".to_owned(),
                    (false, Some(why)) => why,
                    (false, None) => "it has not responded".to_owned(),
                };
                return Err(invalid_state(format!(
                    "the link with {to} is down: {why}. No key was offered. Repair the link and \
                     try again; `keyward region status` shows its state"
                )));
            }
            env.sleep(POLL_INTERVAL).await;
        }
    }

    pub(crate) async fn fail_over_as_leader(
        &self,
        to: &Region,
        deadline: Duration,
    ) -> Result<u64, KmsError> {
        let state = self.host.node.state();
        let me = &state.region.as_ref().ok_or_else(not_initialized)?.region;
        if to != me {
            self.check_link(&state, to, deadline).await?;
        }
        let movable = |row: &&Arc<MultiRegionKey>| {
            if to == me {
                return row.is_offered_by(me);
            }
            let enabled = state.key(&row.key).is_some_and(|key| key.state == KeyState::Enabled);
            enabled
                && row.primary() == Some(me)
                && row.replication.as_ref().is_some_and(|here| {
                    here.related.get(to).is_some_and(|related| related.initial.is_none())
                })
        };
        let keys: Vec<KeyId> =
            state.multi_region_keys().filter(movable).map(|row| row.key).collect();
        self.check_objects_for_move(&state, &keys, to, deadline).await?;
        let mut offered = 0;
        for chunk in keys.chunks(OFFERS_IN_FLIGHT_MAX) {
            let mut offers = Vec::with_capacity(chunk.len());
            for key in chunk {
                let mut offer = [0; 16];
                self.host.entropy.fill(&mut offer);
                let command = Command::OfferPrimary { key: *key, to: to.clone(), offer };
                offers.push(self.host.change(deadline, command));
            }
            for result in futures_util::future::join_all(offers).await {
                result?;
                offered += 1;
            }
        }
        Ok(offered)
    }

    /// Lists the changes that promotions have overwritten and that await a decision.
    pub async fn reconciliations(
        &self,
        call: OperatorCall,
    ) -> Result<Vec<Arc<Reconciliation>>, KmsError> {
        let state = call.state;
        Ok(state.reconciliations().cloned().collect())
    }

    /// Decides about the changes of a key that a promotion has overwritten. A key begins a new
    /// epoch whenever another Region gets its primary. If changes of several epochs were
    /// overwritten, `epoch` selects one. Returns the id of the separate key, if one was created.
    pub async fn reconcile(
        &self,
        call: OperatorCall,
        key: &str,
        epoch: Option<u64>,
        decision: Decision,
    ) -> Result<Option<KeyId>, KmsError> {
        let id = key.rsplit_once(":key/").map_or(key, |(_, id)| id);
        let id: KeyId = id.parse().map_err(|e| KmsError::validation(format!("'{key}' is {e}")))?;
        let state = call.state;
        let is_selected = |entry: &&Arc<Reconciliation>| {
            epoch.is_none_or(|epoch| entry.lost.version.epoch.number == epoch)
        };
        let mut selected = state.reconciliations_of(&id).filter(is_selected);
        let entry = selected.next().cloned().ok_or_else(|| {
            let of_epoch = epoch.map(|epoch| format!(" in epoch {epoch}")).unwrap_or_default();
            KmsError::new(
                ErrorCode::NotFoundException,
                format!(
                    "{id} has no lost changes{of_epoch} that await a decision; `keyward region \
                     report` lists them all"
                ),
            )
        })?;
        // Even with an epoch, there can be two entries, because two Regions that are promoted at
        // the same time create epochs with the same number. Then this decides about the first
        // entry, and the operator repeats the call for the second one.
        if epoch.is_none() && selected.next().is_some() {
            return Err(KmsError::validation(format!(
                "{id} has lost changes in several epochs: name one with --epoch; `keyward region \
                 report` lists them"
            )));
        }
        if decision == Decision::Apply {
            let me = &state.region.as_ref().ok_or_else(not_initialized)?.region;
            let primary = state.multi_region(&id).and_then(|row| row.primary());
            if primary != Some(me) {
                return Err(invalid_state(format!(
                    "{id}'s primary is in {}: move it here first (`keyward key update-primary {id} \
                     {me}` there), then apply, or discard here and change the key there",
                    primary.map_or("another Region", Region::as_str)
                )));
            }
            let lost = &entry.lost;
            let command = Command::ApplyReconciliation {
                key: id,
                rotation: lost.rotation,
                current: lost.pending.unwrap_or(lost.current),
            };
            self.host.change(call.deadline, command).await?;
        }
        let separate = match decision {
            Decision::Separate => {
                Some(self.create_separate_key(&state, &entry, call.deadline).await?)
            }
            _ => None,
        };
        let epoch = entry.lost.version.epoch.clone();
        self.host.change(call.deadline, Command::ResolveReconciliation { key: id, epoch }).await?;
        Ok(separate)
    }

    /// Creates the key for [`Decision::Separate`], and returns its id.
    async fn create_separate_key(
        &self,
        state: &State,
        entry: &Reconciliation,
        deadline: Duration,
    ) -> Result<KeyId, KmsError> {
        let lost = &entry.lost;
        let me = &state.region.as_ref().ok_or_else(not_initialized)?.region;
        if lost.key_type != keyward_model::KeyType::default() {
            return Err(KmsError::unsupported(format!(
                "{} is not a symmetric encryption key with generated material, so its lost changes \
                 cannot become a separate key: apply or discard them",
                entry.key
            )));
        }
        let key = separate_id(entry);
        if state.key(&key).is_none() {
            let domain_key = self.host.active_domain_key(state).await?;
            let (material, token) =
                self.host.hsm.generate_backing_key(domain_key, key).map_err(|e| hsm_error(&e))?;
            let epoch = &lost.version.epoch;
            let command = Command::CreateKey {
                key,
                account: entry.account,
                description: format!(
                    "{} as it was in epoch {} of {}",
                    entry.key, epoch.number, epoch.region
                ),
                tags: state.key(&entry.key).map(|key| key.tags.clone()).unwrap_or_default(),
                material,
                token,
                key_type: lost.key_type,
                policy: state.key(&entry.key).and_then(|key| key.policy.clone()),
            };
            self.host.change(deadline, command).await?;
        }
        if lost.rotation.enabled {
            let period_days = lost.rotation.period_days;
            self.host.change(deadline, Command::EnableRotation { key, period_days }).await?;
        }
        let others = lost.related.keys().filter(|to| *to != me && state.peer_region(to).is_some());
        for to in others {
            let initial = InitialProperties::default();
            let result = self
                .host
                .change(deadline, Command::ReplicateKey { key, to: to.clone(), initial })
                .await;
            match result {
                Err(error) if error.code != ErrorCode::AlreadyExistsException => return Err(error),
                _ => {}
            }
        }
        Ok(key)
    }
}

/// Returns the id of the separate key for overwritten changes. The id depends only on these
/// changes, so a retry creates no second key. It is a sum of random ids, and therefore random.
fn separate_id(entry: &Reconciliation) -> KeyId {
    let version = &entry.lost.version;
    let material =
        u128::from_be_bytes(entry.lost.current.bytes()[..16].try_into().unwrap_or_default());
    let sum = u128::from_be_bytes(*entry.key.bytes())
        .wrapping_add(material)
        .wrapping_add(u128::from(version.epoch.number) << 64)
        .wrapping_add(u128::from(version.sequence) + 1);
    KeyId::from_parts(true, sum.to_be_bytes())
}
