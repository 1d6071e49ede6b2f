//! Objects travel beside the feed, and a full budget keeps them out. So a Region can have a key's last change and
//! still lack its objects. Such a Region must not get the primary key, and no replica may go that still has them.

use std::time::Duration;

use keyward_model::{KeyId, KmsError, Region};
use keyward_raft::NodeEnv;
use keyward_regions::MissingObjects;
use keyward_state::{Cursor, State};

use super::{LINK_TIMEOUT, POLL_INTERVAL, RegionLinks};
use crate::errors::invalid_state;

fn lacks_objects(region: &Region, key: KeyId, consequence: &str) -> KmsError {
    invalid_state(format!(
        "{region} lacks objects of {key}, or has not confirmed them, so {consequence}. `keyward region status` \
         in {region} shows why. If the account's budget is full there, raise it with `keyward quota budget set`"
    ))
}

/// Returns the linked Region with the primary of a key, if the key here is a replica with objects.
fn primary_of_objects(state: &State, key: KeyId) -> Option<&Region> {
    let primary = state.multi_region(&key)?.primary()?;
    (state.object_count(key) > 0 && state.peer_region(primary).is_some()).then_some(primary)
}

/// Returns whether a Region that has reported this has all objects that a key has here.
fn has_objects(state: &State, key: KeyId, applied: Cursor, missing: &MissingObjects) -> bool {
    applied.history == state.history_id()
        && applied.index >= state.last_object_change(key)
        && !missing.includes(key)
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Fails if `to` lacks objects of one of the keys, and does not catch up in a moment.
    pub(crate) async fn check_objects_for_move(
        &self,
        state: &State,
        keys: &[KeyId],
        to: &Region,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let keys = Vec::from_iter(keys.iter().copied().filter(|it| state.object_count(*it) > 0));
        if keys.is_empty() || state.peer_region(to).is_none() {
            return Ok(());
        }
        let until = self.host.boot_now() + LINK_TIMEOUT.min(self.host.remaining(deadline) / 4);
        loop {
            let links = self.link_reports(deadline).await?;
            let link = links.iter().find(|it| it.region == *to);
            let is_missing =
                |key: &&KeyId| link.is_some_and(|it| it.missing_objects.includes(**key));
            match keys.iter().find(is_missing) {
                None => return Ok(()),
                Some(key) if self.host.boot_now() >= until => {
                    return Err(lacks_objects(to, *key, "no primary key moves there"));
                }
                Some(_) => self.host.env().sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Fails if a replica may have objects that the Region of its primary lacks.
    pub(crate) async fn check_objects_for_deletion(
        &self,
        state: &State,
        key: KeyId,
        deadline: Duration,
    ) -> Result<(), KmsError> {
        let Some(primary) = primary_of_objects(state, key) else { return Ok(()) };
        let links = self.link_reports(deadline).await?;
        match links.iter().find(|it| it.region == *primary) {
            Some(link) if has_objects(state, key, link.taken, &link.missing_objects) => Ok(()),
            _ => Err(lacks_objects(primary, key, "this replica is not deleted yet")),
        }
    }

    /// Returns the Region whose missing objects delay the deletion of a replica. Only the leader knows that.
    pub(crate) fn delays_deletion<'a>(&self, state: &'a State, key: KeyId) -> Option<&'a Region> {
        primary_of_objects(state, key).filter(|primary| {
            let missing = self.links.get(primary).missing_objects;
            !has_objects(state, key, self.links.applied(primary, state), &missing)
        })
    }
}
