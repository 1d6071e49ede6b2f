//! Fetches what verifies the signatures of another Region's access keys: their secrets, or over a
//! narrow link their signing keys. Those run out, so they are fetched again every day.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::Env;
use keyward_model::Timestamp;
use keyward_state::{
    AccessKeyUpdate, AccessKeyView, Command, PeerRegion, SecretRenewal, State, day_of,
};

use super::{LocalRegion, MATERIALS_PER_REQUEST, PullError, Puller, RESPONSE_TIMEOUT, unexpected};
use crate::messages::{RegionRequest, RegionResponse};

/// The most access keys in one request for signing keys.
pub const SIGNING_KEYS_PER_REQUEST: usize = 16;
/// The most access keys that are renewed between two pulls.
const RENEWALS_PER_PULL: usize = 64;
/// The pause between two passes, unless the day, the services or the link change.
const PASS_INTERVAL: Duration = Duration::from_secs(600);
/// The pause after a failure, which may be no more than an election in the other Region.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The services to ask signing keys for. `None` to ask for secrets.
type Services = Option<BTreeSet<String>>;

/// A pass over the access keys of the other Region. It asks for each of them at most once.
#[derive(Default)]
pub(super) struct RenewalPass {
    /// The day and the services that the pass is for.
    goal: (u32, Services),
    /// The id of the last access key that was asked for. `None` when the pass is complete.
    after: Option<String>,
    /// When the next pass begins, on the boot clock.
    next: Duration,
}

impl<L: LocalRegion> Puller<L> {
    /// Fetches the secrets or signing keys of the access keys that are new here, and adds them to
    /// the updates.
    pub(super) async fn fetch_secrets(
        &mut self,
        state: &State,
        peer: &Arc<PeerRegion>,
        is_narrow: bool,
        updates: &mut [AccessKeyUpdate],
    ) -> Result<(), PullError> {
        let new = updates.iter().filter(|one| state.needs_secret(&peer.region_id, &one.view));
        let views: Vec<_> = new.map(|update| update.view.clone()).collect();
        let services = is_narrow.then(|| self.local.signing_services(state));
        for fetched in self.fetch(peer, &views, &services).await? {
            if let Some(update) = updates.iter_mut().find(|update| update.view.id == fetched.id) {
                update.secret = Some(fetched.secret);
                update.signing_scopes = fetched.signing_scopes;
            }
        }
        Ok(())
    }

    /// Continues the pass that tops up signing keys. It also replaces secrets with signing keys
    /// after the other Region has narrowed the link, and the reverse.
    pub(super) async fn renew_secrets(
        &mut self,
        peer: &Arc<PeerRegion>,
        is_narrow: bool,
    ) -> Result<(), PullError> {
        let (state, env) = (self.local.state(), self.local.env());
        let (now, boot_now) = (Timestamp(env.wall_now_ms()), env.boot_now());
        let (today, services) =
            (day_of(now), is_narrow.then(|| self.local.signing_services(&state)));
        let (pass, goal) = (&mut self.renewal, (today, services.clone()));
        if pass.goal != goal || (pass.after.is_none() && boot_now >= pass.next) {
            *pass =
                RenewalPass { goal, after: Some(String::new()), next: boot_now + PASS_INTERVAL };
        }
        let Some(after) = &pass.after else { return Ok(()) };
        let due = state.secrets_to_renew(peer.region_id, services.as_ref(), after, now);
        let views: Vec<_> = due.filter_map(|key| key.view()).take(RENEWALS_PER_PULL).collect();
        // After a failure, the pass goes on, so that one access key cannot hold up the others.
        pass.after = views.last().map(|view| view.id.clone());
        let renewed = self.renew(peer, &views, &services, today).await;
        if renewed.is_err() {
            self.renewal.next = self.renewal.next.min(boot_now + RETRY_INTERVAL);
        }
        renewed
    }

    /// Replaces what this Region has stored for these access keys.
    async fn renew(
        &mut self,
        peer: &Arc<PeerRegion>,
        views: &[AccessKeyView],
        services: &Services,
        today: u32,
    ) -> Result<(), PullError> {
        let mut renewals = self.fetch(peer, views, services).await?;
        // One wrong clock must not replace signing keys that work.
        renewals.retain(|one| one.signing_scopes.as_ref().is_none_or(|new| new.has_day(today)));
        if renewals.is_empty() {
            return Ok(());
        }
        let command = Command::RenewSecrets { from: self.region.clone(), renewals };
        self.local.change(command).await.map_err(PullError::ApplyFailed)
    }

    /// Requests the secrets or signing keys of access keys, and imports them.
    async fn fetch(
        &mut self,
        peer: &Arc<PeerRegion>,
        views: &[AccessKeyView],
        services: &Services,
    ) -> Result<Vec<SecretRenewal>, PullError> {
        let mut fetched = Vec::with_capacity(views.len());
        let size =
            if services.is_some() { SIGNING_KEYS_PER_REQUEST } else { MATERIALS_PER_REQUEST };
        for chunk in views.chunks(size) {
            let ids = chunk.iter().map(|view| view.id.clone()).collect();
            let request = match services.clone() {
                Some(services) => RegionRequest::SigningKeys { ids, services },
                None => RegionRequest::AccessKeySecrets(ids),
            };
            let response = self.call(peer, &request, RESPONSE_TIMEOUT).await?;
            let RegionResponse::AccessKeySecrets(secrets) = response else {
                return Err(unexpected());
            };
            for view in chunk {
                // If the access key was deleted meanwhile, a later page has its tombstone.
                let Some(sealed) = secrets.iter().find(|one| one.id == view.id) else { continue };
                let scopes = sealed.signing_scopes.as_ref();
                if scopes.map(|scopes| &scopes.services) != services.as_ref()
                    || scopes.is_some_and(|scopes| !scopes.is_bounded())
                {
                    return Err(unexpected());
                }
                let imported = self.local.import_secret(peer, view, sealed).await;
                fetched.push(SecretRenewal {
                    id: view.id.clone(),
                    secret: imported.map_err(PullError::ApplyFailed)?,
                    signing_scopes: scopes.cloned(),
                });
            }
        }
        Ok(fetched)
    }
}
