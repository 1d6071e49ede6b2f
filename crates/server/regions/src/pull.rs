//! Pulling changes from the feeds of other Regions. The leader runs one task for each link.

mod comparison;
mod known_bugs;
mod look_ahead;
mod materials;
mod next_page;
mod objects;
mod secrets;
mod serve;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_env::{Env, LogLimit};
use keyward_model::{KeyId, KeyMaterialId, KeyState, KmsError, Region};
use keyward_raft::BoxFuture;
use keyward_state::{
    AccessKeyUpdate, AccessKeyView, Command, Cursor, KeyUpdate, KeyView, PeerRegion, RegionVersion,
    SealedToken, State,
};

use crate::exchange::exchange;
use crate::link::Links;
use crate::messages::{
    FeedPage, MissingObjects, PullRequest, RegionRequest, RegionResponse, SealedMaterial,
    SealedSecret, WantedMaterials,
};
use known_bugs::{sabotage_received_principals, sabotage_received_views};
use secrets::RenewalPass;
pub use secrets::SIGNING_KEYS_PER_REQUEST;
pub use serve::serve_pull;

/// The most changes in one response.
pub const PAGE_CHANGES_MAX: u32 = 256;
/// How long the other Region waits for a change before it returns an empty page (long polling).
const LONG_POLL_TIMEOUT: Duration = Duration::from_millis(1000);
/// How long a response may take beyond [`LONG_POLL_TIMEOUT`]: a round trip, and sealing each
/// material.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failure. It doubles up to [`RETRY_DELAY_MAX`].
const RETRY_DELAY: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// How often [`Puller::wait_for_delay`] checks whether the link still exists.
const DELAY_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most materials in a request for one key.
pub const MATERIALS_PER_REQUEST: usize = 64;
/// The most materials in a request for many keys. A page of new keys fits.
pub const MATERIALS_PER_BATCH: usize = PAGE_CHANGES_MAX as usize;
/// The longest reason of a rejection that is shown, in characters.
pub(crate) const REASON_CHARS_MAX: usize = 500;
/// How long this Region sends its pulls to one node of the other Region. Then it turns to the next
/// node, because the first one may be a removed node that still responds.
const ENDPOINT_TERM: Duration = Duration::from_secs(30);
/// How long the other Region may take to accept an announced authority.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// Materials of one key, sealed by this Region's HSM.
pub type KeyTokens = Vec<(KeyMaterialId, SealedToken)>;

/// Carries messages to the nodes of other Regions.
pub trait RegionTransport: Send + Sync + 'static {
    /// Sends a request to the node of Region `peer` at `endpoint`, and waits for its response.
    fn call(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>>;

    /// Like [`RegionTransport::call`], for the messages of [`forward`](crate::forward).
    /// Many of them are in flight at once, so a transport over a real network must limit each response to
    /// [`FORWARDED_BYTES_MAX`](crate::FORWARDED_BYTES_MAX).
    fn forward(
        &self,
        peer: Arc<PeerRegion>,
        endpoint: String,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        self.call(peer, endpoint, body, timeout)
    }

    /// Returns whether this node needs a new certificate for links with other Regions. `now_ms` is
    /// the time in milliseconds.
    fn needs_identity(&self, now_ms: i64) -> bool;

    /// Sets the certificate for links, with the chain up to the Region's authority, and its private
    /// key (PKCS #8). All are DER.
    fn set_identity(&self, chain: Vec<Vec<u8>>, private_key: &[u8]) -> Result<(), String>;
}

/// The Region that pulls. The service layer implements it.
pub trait LocalRegion: Send + Sync + 'static {
    /// The environment: clocks and sleep.
    type Env: Env;

    /// Returns the environment.
    fn env(&self) -> &Self::Env;
    /// Returns this node's state.
    fn state(&self) -> Arc<State>;
    /// Returns whether this node leads.
    fn leads(&self) -> bool;
    /// Returns Region time, in milliseconds since the Unix epoch.
    fn region_now_ms(&self) -> i64;
    /// Returns the Region's links.
    fn links(&self) -> &Links;
    /// Returns how long to delay an update of a key after receiving it. A development Region uses
    /// this to simulate distant Regions.
    fn delay(&self, state: &State, view: &KeyView) -> Duration;
    /// Commits a command and fences it.
    fn change(&self, command: Command) -> BoxFuture<'_, Result<(), KmsError>>;
    /// Begins a new history, because another Region has received changes that this Region has lost.
    fn begin_new_history(&self) -> BoxFuture<'_, ()>;
    /// Fences everything that this node has applied.
    fn fence(&self) -> BoxFuture<'_, Result<(), KmsError>>;
    /// Imports key materials that `peer` sealed for this Region into its HSM.
    fn import_materials<'a>(
        &'a self,
        peer: &'a PeerRegion,
        page: &'a FeedPage,
        wanted: &'a WantedMaterials,
        sealed: Vec<SealedMaterial>,
    ) -> BoxFuture<'a, Result<KeyTokens, KmsError>>;
    /// Imports a batch that must have exactly the `wanted` materials. Returns the tokens of each key.
    fn import_batch<'a>(
        &'a self,
        peer: &'a PeerRegion,
        page: &'a FeedPage,
        wanted: &'a [WantedMaterials],
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<KeyTokens>, KmsError>>;
    /// Returns the services whose signatures this Region verifies, by their names in credential
    /// scopes.
    fn signing_services(&self, state: &State) -> BTreeSet<String>;
    /// Imports the secret or the signing keys of an access key that `peer` sealed for this Region
    /// into its HSM.
    fn import_secret<'a>(
        &'a self,
        peer: &'a PeerRegion,
        view: &'a AccessKeyView,
        sealed: &'a SealedSecret,
    ) -> BoxFuture<'a, Result<SealedToken, KmsError>>;
    /// Trusts a new authority of the linked Region `region`, if it is a valid one.
    fn trust_authority<'a>(
        &'a self,
        region: &'a Region,
        certificate: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), KmsError>>;
    /// Accepts the registered callers of the former authorities that a page of `peer` lists.
    fn trust_former_authorities<'a>(
        &'a self,
        peer: &'a PeerRegion,
        listed: &'a [Vec<u8>],
    ) -> BoxFuture<'a, Result<(), KmsError>>;
    /// Issues a certificate for links with other Regions, if `transport` needs a new one.
    fn renew_identity<'a>(
        &'a self,
        transport: &'a dyn RegionTransport,
    ) -> BoxFuture<'a, Result<(), KmsError>>;
}

/// The reason why a pull failed.
#[derive(Debug, thiserror::Error)]
enum PullError {
    #[error("{0}")]
    Failed(String),
    #[error("peer Region rejected the request: {0}")]
    Rejected(String),
    #[error("this Region failed to apply the changes: {0}")]
    ApplyFailed(KmsError),
}

struct Puller<L: LocalRegion> {
    local: Arc<L>,
    transport: Arc<dyn RegionTransport>,
    region: Region,
    /// Index of the endpoint that responded last.
    endpoint: usize,
    /// When to ask the next endpoint, on the boot clock.
    endpoint_until: Duration,
    /// The authority of this Region that the other Region has accepted.
    announced: Vec<u8>,
    scan: FeedScan,
    ahead: look_ahead::LookAhead,
    next: Option<next_page::NextPage>,
    renewal: RenewalPass,
    pass: Option<comparison::Pass>,
    /// The key whose objects were requested last.
    objects_of: Option<KeyId>,
}

/// The position in a feed that contains a key which cannot be applied. The cursor stays before that
/// key, and all later changes are applied nevertheless: disabling a principal must not wait for a
/// key.
#[derive(Default)]
struct FeedScan {
    /// Why the first such key after the cursor could not be applied.
    rejection: Option<String>,
    /// The next page begins after this position.
    after: Option<Cursor>,
    /// Everything up to here is applied, except for rejected keys.
    applied: Cursor,
}

/// The changes of a page that have passed their checks.
struct ValidChanges {
    principals: Vec<keyward_state::ForeignPrincipal>,
    authorities: Vec<keyward_state::OutsideAuthority>,
    entities: Vec<keyward_state::Entity>,
    views: Vec<KeyView>,
    access_keys: Vec<AccessKeyUpdate>,
    /// The error of the first change that has failed its checks.
    invalid: Option<KmsError>,
}

/// Pulls the feed of `region` while this node leads and the link exists.
pub async fn pull<L: LocalRegion>(
    local: Arc<L>,
    transport: Arc<dyn RegionTransport>,
    region: Region,
) {
    let endpoint_until = local.env().boot_now() + ENDPOINT_TERM;
    let mut puller = Puller {
        local,
        transport,
        region,
        endpoint: 0,
        endpoint_until,
        announced: Vec::new(),
        scan: FeedScan::default(),
        ahead: look_ahead::LookAhead::default(),
        next: None,
        renewal: RenewalPass::default(),
        pass: None,
        objects_of: None,
    };
    let mut retry_delay = RETRY_DELAY;
    // An earlier leader may have applied changes without fencing them. A pull reports changes as
    // applied only once they are fenced.
    let mut fenced = false;
    while puller.local.leads() {
        let state = puller.local.state();
        let Some(peer) = state.peer_region(&puller.region).cloned() else { return };
        let attempt = async {
            if !fenced {
                puller.local.fence().await.map_err(PullError::ApplyFailed)?;
                fenced = true;
            }
            let transport = Arc::clone(&puller.transport);
            puller.local.renew_identity(&*transport).await.map_err(PullError::ApplyFailed)?;
            puller.announce_authority(&state, &peer).await;
            let pulled = puller.pull_once(&peer).await;
            // A key that the other Region refuses must not keep lost grants alive.
            if matches!(pulled, Ok(()) | Err(PullError::Rejected(_))) {
                puller.compare_next_page().await?;
                puller.pull_objects().await?;
            }
            pulled
        };
        match attempt.await {
            Ok(()) => retry_delay = RETRY_DELAY,
            Err(error) => {
                puller.next = None;
                // A change with an unknown outcome may be applied and not fenced.
                fenced = !matches!(error, PullError::ApplyFailed(_)) && fenced;
                tracing::debug!(region = %puller.region, %error, "a pull failed; retrying");
                let message = error.to_string();
                puller.local.links().update(&puller.region, |link| link.failing = Some(message));
                puller.local.env().sleep(retry_delay).await;
                retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
            }
        }
    }
}

impl<L: LocalRegion> Puller<L> {
    /// Tells the other Region which authority this Region has now, if it was ever replaced. Until
    /// the other Region knows, a removed node can pretend to be this Region.
    async fn announce_authority(&mut self, state: &State, peer: &Arc<PeerRegion>) {
        let Some(own) = &state.region else { return };
        let was_replaced = state.former_authorities().contains_key(&own.region_id);
        if !was_replaced || self.announced == own.ca_certificate {
            return;
        }
        let ca_certificate = own.ca_certificate.clone();
        let request = RegionRequest::Announce { ca_certificate };
        match self.call(peer, &request, ANNOUNCE_TIMEOUT).await {
            Ok(_) => self.announced.clone_from(&own.ca_certificate),
            // The authority is announced again before the next pull.
            Err(error) => {
                tracing::debug!(region = %self.region, %error, "failed to announce the authority");
            }
        }
    }

    /// Returns the request for the page after `after`, or else for the next changes.
    fn pull_request(&self, peer: &PeerRegion, after: Option<Cursor>) -> PullRequest {
        let state = self.local.state();
        let is_idle =
            after.is_none() && self.pass.is_none() && self.wanted_objects(&state).is_none();
        let wait = if is_idle { LONG_POLL_TIMEOUT } else { Duration::ZERO };
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(0);
        PullRequest {
            applied: peer.cursor,
            after,
            wait_ms,
            limit: PAGE_CHANGES_MAX,
            history: state.history_id(),
            awaits_backup: state.holds_up_rotation_of(&peer.region),
            without_keys: false,
            own_head: if on(Bug::RotationIgnoresPromotion) { 0 } else { state.feed_head() },
            missing_objects: MissingObjects::new(
                state.missing_objects(&peer.region, None).map(|it| it.key),
            ),
        }
    }

    /// Requests a page of changes. Returns it with the version of the link.
    async fn read_page(
        &mut self,
        peer: &Arc<PeerRegion>,
        request: PullRequest,
    ) -> Result<(FeedPage, RegionVersion), PullError> {
        let (own, timeout) = (self.local.state().version(), LONG_POLL_TIMEOUT + RESPONSE_TIMEOUT);
        let (response, version) =
            self.call_up_to(own, peer, &RegionRequest::Pull(request), timeout).await?;
        Ok((page_in(response)?, version))
    }

    /// Requests a page of changes and applies it.
    async fn pull_once(&mut self, peer: &Arc<PeerRegion>) -> Result<(), PullError> {
        let applied = peer.cursor;
        let after = self.scan.after;
        let (page, version) = match self.next.take().and_then(|next| next.page_for(peer, after)) {
            Some(page) => (page, peer.version),
            None => self.read_page(peer, self.pull_request(peer, after)).await?,
        };
        // If the Region's authority was replaced since the request, a removed node may have
        // responded.
        let state = self.local.state();
        let latest = state.peer_region(&self.region).map(|latest| &latest.ca_certificate);
        if latest != Some(&peer.ca_certificate) {
            return Ok(());
        }
        // Only the Region itself can replace its authority, and only over a connection that the
        // former authority has certified.
        if page.ca_certificate != peer.ca_certificate {
            let replaced = self.local.trust_authority(&self.region, page.ca_certificate);
            return replaced.await.map_err(PullError::ApplyFailed);
        }
        let former = self.local.trust_former_authorities(peer, &page.former_authorities);
        former.await.map_err(PullError::ApplyFailed)?;
        let received = self.local.env().boot_now();
        self.local.links().update(&self.region, |link| {
            link.last_contact = Some(received);
            link.failing = None;
            link.head = page.head;
            link.now_ms = page.now_ms;
        });
        let mut applied_page = Ok(());
        if page.end != applied || after.is_some() || version != peer.version || peer.is_lost {
            // After a look ahead, the page may be outdated.
            if version == peer.version && self.look_ahead(peer, &page).await?
                || !self.wait_for_delay(received, &page).await
            {
                return Ok(());
            }
            if on(Bug::EarlyAcknowledgement) {
                let early = PullRequest {
                    applied: page.end,
                    wait_ms: 0,
                    limit: 1,
                    ..self.pull_request(peer, None)
                };
                self.call(peer, &RegionRequest::Pull(early), RESPONSE_TIMEOUT).await?;
            }
            applied_page = self.apply_and_read_on(peer, &page, version).await;
        }
        // A change that cannot be applied must not let signing keys run out.
        let can_renew = !matches!(applied_page, Err(PullError::ApplyFailed(_)));
        let renewed =
            if can_renew { self.renew_secrets(peer, page.is_narrow).await } else { Ok(()) };
        if let Err(PullError::ApplyFailed(_)) = renewed {
            return renewed;
        }
        applied_page?;
        if let Some(peer) = self.local.state().peer_region(&self.region) {
            self.local.links().update(&self.region, |link| link.note_page(&page, peer.cursor));
        }
        renewed
    }

    /// Waits as long as [`LocalRegion::delay`] demands. Returns false if this node no longer leads,
    /// or the link was removed.
    async fn wait_for_delay(&self, received: Duration, page: &FeedPage) -> bool {
        let state = self.local.state();
        let delay = page.views.iter().map(|view| self.local.delay(&state, view)).max();
        let until = received + delay.unwrap_or_default();
        while self.local.env().boot_now() < until {
            if !self.local.leads() || self.local.state().peer_region(&self.region).is_none() {
                return false;
            }
            self.local.env().sleep(DELAY_POLL_INTERVAL).await;
        }
        true
    }

    fn valid_changes(&self, state: &State, page: &FeedPage) -> ValidChanges {
        let mut invalid = None;
        let mut is_valid = |check: Result<(), KmsError>| {
            let error = check.err();
            let is_valid = error.is_none();
            invalid = invalid.take().or(error);
            is_valid
        };
        let mut principals = sabotage_received_principals(state, &page.principals);
        principals.retain(|one| is_valid(state.check_principal(&self.region, one)));
        let mut authorities = page.authorities.clone();
        authorities.retain(|one| is_valid(state.check_authority(&self.region, one)));
        let mut entities = page.entities.clone();
        entities.retain(|one| is_valid(state.check_entity(&self.region, one)));
        let mut views = sabotage_received_views(state, &page.views).into_owned();
        views.retain(|view| is_valid(state.check_view(&self.region, view)));
        let access_keys: Vec<_> = page
            .access_keys
            .iter()
            .filter(|view| is_valid(state.check_access_key(&self.region, view)))
            .map(|view| AccessKeyUpdate { view: view.clone(), secret: None, signing_scopes: None })
            .collect();
        ValidChanges { principals, authorities, entities, views, access_keys, invalid }
    }

    /// Applies a page of changes. If a key cannot be applied, the other changes still are.
    ///
    /// Invalid changes are omitted and not requested again. They come from a malicious Region,
    /// which may be `peer` or another Region whose changes `peer` passes on. They must not stop the
    /// changes of an honest Region.
    async fn apply_page(
        &mut self,
        peer: &Arc<PeerRegion>,
        page: &FeedPage,
        version: RegionVersion,
    ) -> Result<(), PullError> {
        let state = self.local.state();
        let ValidChanges { principals, authorities, entities, mut views, mut access_keys, invalid } =
            self.valid_changes(&state, page);
        let mut updates = Vec::with_capacity(views.len());
        // A missing secret must not delay the disabling of another access key.
        let fetched = self.fetch_secrets(&state, peer, page.is_narrow, &mut access_keys).await;
        let mut rejection = fetched.err().map(|error| format!("secrets of access keys: {error}"));
        for view in views.iter_mut().filter(|_| !on(Bug::LostKeyReturnsOpen)) {
            state.close_if_unknown(view);
        }
        let mut fetched = self.fetch_at_once(&state, peer, page, &views).await;
        for view in views {
            let tokens = match fetched.remove(&view.key) {
                Some(tokens) => Ok(tokens),
                None => self.fetch_missing_materials(&state, peer, page, &view).await,
            };
            match tokens {
                Ok(tokens) => updates.push(KeyUpdate { view, tokens }),
                Err(PullError::Rejected(reason)) => {
                    rejection.get_or_insert(format!("{}: {reason}", view.key));
                }
                Err(error) => return Err(error),
            }
        }
        let scan = &mut self.scan;
        scan.rejection = scan.rejection.take().or(rejection);
        let cursor = if scan.rejection.is_some() { peer.cursor } else { page.end };
        let is_new = scan.applied.history != page.history || scan.applied.index < page.end.index;
        let has_secrets = access_keys.iter().any(|update| update.secret.is_some());
        let is_new_version = version != peer.version;
        if scan.rejection.is_none() || is_new || has_secrets || is_new_version {
            let keys: Vec<KeyId> = updates.iter().map(|update| update.view.key).collect();
            let command = Command::MergeFeed {
                from: self.region.clone(),
                cursor,
                keys: updates,
                principals,
                authorities,
                access_keys,
                entities,
                version,
            };
            self.local.change(command).await.map_err(PullError::ApplyFailed)?;
            disable_closed(&*self.local, &keys).await?;
            if version > peer.version {
                // The feed is read again from its beginning.
                *scan = FeedScan::default();
                return Ok(());
            }
            scan.applied = page.end;
        }
        scan.after = scan.rejection.is_some().then_some(page.end);
        if let Some(error) = invalid {
            static LIMIT: LogLimit = LogLimit::new();
            if let Some(suppressed) = LIMIT.allow(self.local.env().boot_now()) {
                tracing::error!(region = %self.region, %error, suppressed, "ignoring an invalid change");
            }
            return Err(PullError::Failed(format!(
                "the peer Region sent an invalid change: {error}"
            )));
        }
        match scan.rejection.take_if(|_| page.end.index >= page.head) {
            // Retry from the cursor after a pause: the key may be accepted then.
            Some(reason) => {
                scan.after = None;
                Err(PullError::Rejected(reason))
            }
            None => Ok(()),
        }
    }

    /// Sends a request in the version of the link.
    async fn call(
        &mut self,
        peer: &Arc<PeerRegion>,
        request: &RegionRequest,
        timeout: Duration,
    ) -> Result<RegionResponse, PullError> {
        Ok(self.call_up_to(peer.version, peer, request, timeout).await?.0)
    }

    /// Calls the nodes of the other Region in turn, beginning with the one that responded last.
    /// Returns the response and its version, which is at most `version`.
    async fn call_up_to(
        &mut self,
        version: RegionVersion,
        peer: &Arc<PeerRegion>,
        request: &RegionRequest,
        timeout: Duration,
    ) -> Result<(RegionResponse, RegionVersion), PullError> {
        let now = self.local.env().boot_now();
        if now >= self.endpoint_until {
            self.endpoint = self.endpoint.wrapping_add(1);
            self.endpoint_until = now + ENDPOINT_TERM;
        }
        let nodes = peer.endpoints.len();
        let mut error = PullError::Failed("no endpoint is known".to_owned());
        for turn in 0..nodes {
            let index = (self.endpoint + turn) % nodes;
            let endpoint = peer.endpoints[index].clone();
            match exchange(&*self.transport, peer, &endpoint, version, request, timeout).await {
                Ok((RegionResponse::NotLeader, _)) => {
                    error = PullError::Failed("none of its nodes leads".to_owned());
                }
                Ok((RegionResponse::Rejected(reason), _)) => {
                    error = PullError::Rejected(reason.chars().take(REASON_CHARS_MAX).collect());
                }
                Ok(response) => {
                    self.endpoint = index;
                    return Ok(response);
                }
                Err(reason) => error = PullError::Failed(format!("{endpoint}: {reason}")),
            }
            if !self.local.leads() {
                break;
            }
        }
        Err(error)
    }
}

/// Disables those of the keys that have returned closed. Until then, their policy allows no use.
async fn disable_closed(local: &impl LocalRegion, keys: &[KeyId]) -> Result<(), PullError> {
    let state = local.state();
    let is_enabled = |state| matches!(state, KeyState::Enabled | KeyState::Updating);
    let keys = keys.iter().filter_map(|id| state.key(id));
    for key in keys.filter(|key| key.is_closed() && is_enabled(key.state)) {
        tracing::warn!(key = %key.id, "a key has returned without its policy, and is closed: see `keyward region history`");
        let command = Command::SetEnabled { key: key.id, enabled: false };
        local.change(command).await.map_err(PullError::ApplyFailed)?;
    }
    Ok(())
}

fn page_in(response: RegionResponse) -> Result<FeedPage, PullError> {
    let RegionResponse::Page(page) = response else { return Err(unexpected()) };
    let changes = page.views.len()
        + page.principals.len()
        + page.authorities.len()
        + page.access_keys.len()
        + page.entities.len();
    if changes > PAGE_CHANGES_MAX as usize {
        return Err(PullError::Failed(format!(
            "the peer Region sent {changes} changes at once: at most {PAGE_CHANGES_MAX} are allowed"
        )));
    }
    Ok(page)
}

fn unexpected() -> PullError {
    PullError::Rejected("response type does not match the request".to_owned())
}
