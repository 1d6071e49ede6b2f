//! Access keys, and merging the access keys of other Regions.
//!
//! The rules are those of principals. Only the home Region creates an access key or enables it
//! again. Every linked Region may disable or delete it. A local access key is not replicated, and
//! no other Region can change it.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::limits::ACCESS_KEYS_PER_PRINCIPAL_MAX;
use keyward_model::{EntityKind, ErrorCode, KmsError, PrincipalArn, RegionVersion, Timestamp};
use keyward_sealed::SealedToken;

use crate::codec;
use crate::identities::IdentitiesPart;
use crate::identities::access_key::{AccessKeyReplication, AccessKeyUpdate};
use crate::identities::holders::Holders;
use crate::identities::rows::AccessKey;
use crate::identities::session::{
    EXPIRED_SESSION_KEPT_MS, NewSession, SESSION_BYTES_MAX, Session, SessionKind,
};
use crate::identities::web_identity::WebIdentity;
use crate::ids::HomeId;
use crate::links::bounds::bounded_time;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// Maximum number of sessions that one command removes. No command adds as many.
const SESSIONS_REMOVED_AT_ONCE: usize = 512;

/// Returns the row for an access key that is new here. `None` if the update does not come from the
/// home Region, or lacks the secret.
fn new_access_key(from_id: &HomeId, update: &AccessKeyUpdate) -> Option<AccessKey> {
    let AccessKeyUpdate { view, secret, signing_scopes } = update;
    let no_secret = view.replication.deleted.then(|| SealedToken::from_bytes(Vec::new()));
    let secret = no_secret.or_else(|| secret.clone())?;
    // The caller merges the received counts, like those for a known row.
    let replication =
        AccessKeyReplication { disable_counts: BTreeMap::new(), ..view.replication.clone() };
    (replication.home_id == *from_id).then(|| AccessKey {
        id: view.id.clone(),
        principal: view.principal.clone(),
        secret,
        signing_scopes: signing_scopes.clone(),
        created: bounded_time(view.created),
        active: false,
        last_used: None,
        replication: Some(replication),
        feed_index: 0,
        changed_at: Timestamp(0),
        session: view.session.clone(),
        obtained_by: Holders::default(),
        ends_with: None,
        local_disablings: 0,
    })
}

impl Tx<'_, IdentitiesPart> {
    fn known_access_key(&self, id: &str) -> Result<AccessKey, KmsError> {
        self.state.access_key(id).map(|key| AccessKey::clone(key)).ok_or_else(|| {
            let message = format!("access key {id} does not exist in this Region");
            KmsError::new(ErrorCode::NotFoundException, message)
        })
    }

    /// Stores the access key. Unless it is local, it becomes the latest change in this Region's
    /// feed.
    pub(crate) fn publish_access_key(&mut self, mut key: AccessKey) {
        if let Some(replication) = &key.replication {
            key.active = replication.is_active();
            if replication.deleted {
                key.secret = SealedToken::from_bytes(Vec::new());
                key.signing_scopes = None;
            }
            key.feed_index = self.state.feed_head() + 1;
            key.changed_at = self.now;
        }
        self.put_access_key(key);
    }

    pub(crate) fn create_access_key(
        &mut self,
        id: &str,
        arn: &PrincipalArn,
        secret: &SealedToken,
        replicated: bool,
        obtained_by: &Holders,
        ends_with: Option<&String>,
    ) -> Outcome {
        let kinds = self.state.known_principal(arn)?.kinds;
        if kinds.backup {
            return Err(KmsError::validation(format!(
                "{arn} is a backup identity, which uses certificates only: create the access key \
                 for a key administrator or a key user"
            )));
        }
        if kinds.operator {
            return Err(KmsError::validation(format!(
                "{arn} is an operator, and operators use certificates only: create the access key \
                 for a key administrator or a key user"
            )));
        }
        let max = ACCESS_KEYS_PER_PRINCIPAL_MAX;
        if self
            .state
            .access_keys_of(self.state.region_id(), arn.as_str())
            .filter(|key| key.id != id)
            .count()
            >= max
        {
            return Err(KmsError::new(
                ErrorCode::LimitExceededException,
                format!("{arn} has {max} access keys, the most allowed: delete one of them first"),
            ));
        }
        self.insert_access_key(id, arn, secret, replicated, None, obtained_by)?;
        if let Some(key) = self.state.access_keys.get(id).filter(|_| ends_with.is_some()) {
            self.put_access_key(AccessKey {
                ends_with: ends_with.cloned(),
                ..AccessKey::clone(key)
            });
        }
        DONE
    }

    /// Removes the access keys whose break-glass session was removed.
    pub(in crate::identities) fn remove_ended_access_keys(&mut self) {
        let all = &self.state.access_keys;
        let has_ended =
            |key: &&Arc<AccessKey>| key.ends_with.as_ref().is_some_and(|id| !all.contains_key(id));
        let lasting = all.values().take_while(|key| key.session.is_none());
        for key in lasting.filter(has_ended).cloned().collect::<Vec<_>>() {
            self.remove_access_key(&key);
        }
    }

    pub(crate) fn create_session(&mut self, new: &NewSession) -> Outcome {
        let NewSession { id, secret, replicated, session, obtained_by } = new;
        self.state.check_made_at(session.issued)?;
        if codec::encode(session).len() > SESSION_BYTES_MAX {
            return Err(KmsError::validation(format!(
                "the session's policies and tags take more than {SESSION_BYTES_MAX} bytes: shorten them"
            )));
        }
        self.remove_expired_sessions();
        match session.room_holder().filter(|_| !replicated) {
            Some(identity) => self.make_room_for_web_session(session, identity)?,
            None => self.check_session_counts(session)?,
        }
        self.insert_access_key(
            id,
            &session.principal.arn,
            secret,
            *replicated,
            Some(Arc::clone(session)),
            obtained_by,
        )
    }

    fn check_session_counts(&self, session: &Session) -> Result<(), KmsError> {
        let count = |scope: &str| self.state.sessions.count(self.state.region_id(), scope);
        let is_full = session.scopes().iter().any(|(scope, max)| count(scope) >= *max);
        if is_full && session.kind != SessionKind::BreakGlass {
            return Err(KmsError::limit_exceeded(format!(
                "{}, its account or this Region has too many sessions: reuse them",
                session.creator().arn
            )));
        }
        Ok(())
    }

    fn make_room_for_web_session(
        &mut self,
        session: &Session,
        identity: &WebIdentity,
    ) -> Result<(), KmsError> {
        let removable = self.state.removable_web_sessions(session, identity, self.date());
        // A session can be listed twice: as expired, and as ended.
        let by_id: BTreeMap<_, _> =
            removable.take(SESSIONS_REMOVED_AT_ONCE).map(|key| (&key.id, key)).collect();
        self.remove_sessions(by_id.into_values().cloned().collect());
        self.state.check_shares(session, identity)
    }

    pub(crate) fn remove_expired_sessions(&mut self) {
        let now = self.state.clock.settled(self.date());
        let ids = self.state.sessions.expiries.keys().take(SESSIONS_REMOVED_AT_ONCE);
        let expired = ids.take_while(|(expires, _)| expires.0 < now.0 - EXPIRED_SESSION_KEPT_MS);
        self.remove_sessions(
            expired.filter_map(|(_, id)| self.state.access_keys.get(id).cloned()).collect(),
        );
    }

    /// Removes the sessions of a principal that was disabled. They have ended, and must not count
    /// against the limits any more.
    pub(super) fn remove_sessions_of(&mut self, home: HomeId, arn: &PrincipalArn) {
        let sessions = &self.state.sessions;
        if arn.kind() == EntityKind::Service
            || [home, self.state.region_id()]
                .iter()
                .any(|issuer| sessions.count(*issuer, arn.as_str()) > 0)
        {
            let keys =
                sessions.expiries.keys().filter_map(|(_, id)| self.state.access_keys.get(id));
            let is_own = |session: &Arc<Session>| {
                (session.creator().home, &session.creator().arn) == (home, arn)
            };
            self.remove_sessions(
                keys.filter(|key| key.session.iter().any(is_own)).cloned().collect(),
            );
        }
    }

    fn remove_sessions(&mut self, keys: Vec<Arc<AccessKey>>) {
        // The last row of the feed stays, or the next change would reuse its index.
        let head = self.state.feed_head();
        for key in keys.iter().filter(|key| key.replication.is_none() || key.feed_index != head) {
            self.remove_access_key(key);
        }
    }

    fn insert_access_key(
        &mut self,
        id: &str,
        arn: &PrincipalArn,
        secret: &SealedToken,
        replicated: bool,
        session: Option<Arc<Session>>,
        obtained_by: &Holders,
    ) -> Outcome {
        if self.state.access_keys.contains_key(id) {
            return Err(KmsError::new(
                ErrorCode::AlreadyExistsException,
                format!("access key {id} already exists"),
            ));
        }
        let home = self.state.region.as_ref().filter(|_| replicated);
        let replication = home.map(|home| AccessKeyReplication {
            home: home.region.clone(),
            home_id: home.region_id,
            disable_counts: BTreeMap::new(),
            deleted: false,
            signers: self.signers(),
        });
        self.publish_access_key(AccessKey {
            id: id.to_owned(),
            principal: arn.clone(),
            secret: secret.clone(),
            signing_scopes: None,
            created: self.now,
            active: true,
            last_used: None,
            replication,
            feed_index: 0,
            changed_at: Timestamp(0),
            session,
            obtained_by: obtained_by.clone(),
            ends_with: None,
            local_disablings: 0,
        });
        DONE
    }

    pub(crate) fn set_access_key_active(&mut self, id: &str, active: bool) -> Outcome {
        let mut key = self.known_access_key(id)?;
        if active && key.active {
            return DONE;
        }
        if active && let Some(foreign) = self.state.foreign_replication(&key) {
            return Err(KmsError::new(
                ErrorCode::KMSInvalidStateException,
                format!(
                    "access key {id} belongs to Region {}, and only that Region can enable it: ask \
                     an operator there",
                    foreign.home
                ),
            ));
        }
        match key.replication.as_mut().map(|replication| &mut replication.disable_counts) {
            Some(counts) if active => {
                counts.values_mut().for_each(|count| count.lifted = count.total);
            }
            // Count the change even if the access key is disabled already. Its home Region may
            // have enabled it since.
            Some(counts) => self.count_disabling(counts),
            None => {
                let is_counted = !active && self.state.version() >= RegionVersion::GUARDS;
                key.local_disablings += u64::from(is_counted);
                key.active = active;
            }
        }
        self.publish_access_key(key);
        DONE
    }

    pub(crate) fn delete_access_key(&mut self, id: &str) -> Outcome {
        let mut key = self.known_access_key(id)?;
        match &mut key.replication {
            Some(replication) => {
                replication.deleted = true;
                self.publish_access_key(key);
            }
            None => self.remove_access_key(&key),
        }
        DONE
    }

    /// Merges an access key that the Region `from_id` replicates. No update changes the secret,
    /// the principal or the home Region of a known access key.
    pub(crate) fn merge_access_key(&mut self, from_id: &HomeId, update: &AccessKeyUpdate) {
        let received = &update.view.replication;
        let known = self.state.access_keys.get(&update.view.id).map(|key| AccessKey::clone(key));
        let Some(mut key) = known.clone().or_else(|| new_access_key(from_id, update)) else {
            return;
        };
        let Some(merged) = &mut key.replication else { return };
        let from_home = merged.home_id == *from_id;
        self.merge_disable_counts(&mut merged.disable_counts, &received.disable_counts, from_home);
        // A link of an earlier version omits the signers.
        if from_home && !received.signers.is_empty() {
            merged.signers.clone_from(&received.signers);
        }
        // Ids are random. If two Regions claim one, a malicious Region has copied it, and could
        // enable the access key as its own.
        merged.deleted |= received.deleted || merged.home_id != received.home_id;
        // The sender ignored this Region's change if it did not know the access key at that time.
        // So this Region repeats the change: the home Region may be lost.
        let is_sender_behind =
            (merged.deleted && !received.deleted) || (!merged.is_active() && received.is_active());
        if is_sender_behind || known.as_ref() != Some(&key) {
            self.publish_access_key(key);
        }
    }

    /// Records the last uses of access keys. Nodes report at different times, so an earlier use
    /// never replaces a later one.
    pub(crate) fn record_access_key_uses(&mut self, uses: &[(String, Timestamp)]) -> Outcome {
        for (id, used) in uses {
            // The access key may have been deleted before this command was applied.
            let Ok(key) = self.known_access_key(id) else { continue };
            if key.last_used < Some(*used) {
                self.put_access_key(AccessKey { last_used: Some(*used), ..key });
            }
        }
        DONE
    }

    /// Deletes an access key. One of another Region ends only here: it may be in use at home.
    pub(crate) fn end_access_key(&mut self, key: &AccessKey) {
        let mut tombstone = key.clone();
        match &mut tombstone.replication {
            Some(replication) if self.state.foreign_replication(key).is_none() => {
                replication.deleted = true;
                self.publish_access_key(tombstone);
            }
            _ => self.remove_access_key(key),
        }
    }
}
