//! Records the changes of who has power here that the feed of a linked Region has brought.

use keyward_audit::{Audience, Others, Value};
use keyward_env::Env;
use keyward_model::{AccountId, EntityKind, PrincipalArn, Region};
use keyward_state::{Command, HomeRow, State};

use super::RegionLinks;
use crate::resolve::account_in;

/// A row that a command may change, and the Region that it belongs to.
pub(super) struct Named {
    home: [u8; 16],
    row: Row,
}

enum Row {
    Principal(PrincipalArn),
    Entity(AccountId, String),
    AccessKey(PrincipalArn, String),
    Authority([u8; 32]),
}

/// Returns the Region whose feed a command merges, and the rows in it. Sessions only use what a role has.
pub(super) fn named_by(command: &Command, state: &State) -> Option<(Region, Vec<Named>)> {
    if let Command::AdoptHomeRows { from, rows, .. } = command {
        let home = state.peer_region(from)?.region_id;
        let named = |row: &HomeRow| {
            Some(match row {
                HomeRow::Entity(arn, _) => Row::Entity(account_in(arn)?, arn.clone()),
                HomeRow::Principal(arn, _) => Row::Principal(arn.clone()),
                HomeRow::AccessKey(id, _) => {
                    Row::AccessKey(state.access_key(id)?.principal.clone(), id.clone())
                }
                HomeRow::Authority(fingerprint, _) => Row::Authority(*fingerprint),
            })
        };
        return Some((
            from.clone(),
            rows.iter().filter_map(named).map(|row| Named { home, row }).collect(),
        ));
    }
    let Command::MergeFeed { from, principals, authorities, access_keys, entities, .. } = command
    else {
        return None;
    };
    let principals =
        principals.iter().map(|it| (it.home_id, Row::Principal(it.principal.arn.clone())));
    let entities = entities.iter().map(|it| (it.home, Row::Entity(it.account, it.arn.clone())));
    let keys = access_keys.iter().map(|it| &it.view).filter(|it| it.session.is_none());
    let keys = keys
        .map(|it| (it.replication.home_id, Row::AccessKey(it.principal.clone(), it.id.clone())));
    let authorities = authorities.iter().map(|it| (it.home_id, Row::Authority(it.fingerprint)));
    let all = principals.chain(entities).chain(keys).chain(authorities);
    Some((from.clone(), all.map(|(home, row)| Named { home, row }).collect()))
}

impl Named {
    /// Returns whether the row is enabled, if it exists.
    fn is_enabled(&self, state: &State) -> Option<bool> {
        match &self.row {
            Row::Principal(arn) => state.principal_of(&self.home, arn).map(|it| !it.is_disabled()),
            Row::Entity(_, arn) => state.entity(&self.home, arn).map(|_| true),
            Row::AccessKey(_, id) => state.access_key(id).map(|it| it.active),
            Row::Authority(it) => state.authority(it, &self.home).map(|it| it.is_trusted()),
        }
    }

    fn revoked(&self, state: &State) -> usize {
        let Row::Principal(arn) = &self.row else { return 0 };
        let all =
            state.principal_of(&self.home, arn).into_iter().flat_map(|it| it.certificates.values());
        all.filter(|it| it.revoked).count()
    }

    fn change(&self, before: &State, after: &State) -> Option<&'static str> {
        let differs = match &self.row {
            Row::Principal(arn) => {
                let [was, is] = [before, after].map(|state| state.principal_of(&self.home, arn));
                was.map(|it| (&it.kinds, &it.certificates))
                    != is.map(|it| (&it.kinds, &it.certificates))
            }
            Row::Entity(_, arn) => before.entity(&self.home, arn) != after.entity(&self.home, arn),
            Row::AccessKey(..) | Row::Authority(_) => false,
        };
        match (self.is_enabled(before), self.is_enabled(after)) {
            (None, Some(_)) => Some("created"),
            (Some(_), None) => Some("deleted"),
            (Some(true), Some(false)) => Some("disabled"),
            (Some(false), Some(true)) => Some("enabled"),
            _ if self.revoked(after) > self.revoked(before) => Some("certificate revoked"),
            _ => differs.then_some("changed"),
        }
    }

    /// Returns `None` if the row counts for no account here.
    fn audience(&self, state: &State) -> Option<Audience> {
        let link = state.narrow_link(&self.home).map(|(_, trust)| trust);
        let (account, reaches_all) = match &self.row {
            Row::Principal(arn) => {
                let is_operator =
                    state.principal_of(&self.home, arn).is_some_and(|it| it.kinds.operator);
                (
                    arn.account(),
                    link.is_none() && (is_operator || arn.kind() == EntityKind::Service),
                )
            }
            // A service belongs to no account, and acts in all.
            Row::Entity(account, _) => (*account, *account == AccountId::NONE),
            Row::AccessKey(owner, _) => (owner.account(), owner.kind() == EntityKind::Service),
            Row::Authority(_) => {
                let named = link.map(|it| Audience::affecting(it.accounts.iter().copied()));
                return Some(named.unwrap_or(Audience::everybody()));
            }
        };
        let others = if reaches_all { Others::All } else { Others::None };
        state.counts_for(&self.home, account).then(|| Audience { others, ..Audience::of(account) })
    }
}

impl<E: Env> RegionLinks<E> {
    pub(super) fn record_identities(
        &self,
        (from, rows): (Region, Vec<Named>),
        before: &State,
        after: &State,
    ) {
        for named in rows {
            let Some((change, audience)) = named.change(before, after).zip(named.audience(after))
            else {
                continue;
            };
            let owner = match &named.row {
                Row::AccessKey(owner, _) => Some(owner.clone()),
                _ => None,
            };
            let (member, name) = match named.row {
                Row::Principal(arn) => ("principalArn", arn.to_string()),
                Row::Entity(_, arn) => ("entityArn", arn),
                Row::AccessKey(_, id) => ("accessKeyId", id),
                Row::Authority(fingerprint) => ("fingerprint", hex::encode(fingerprint)),
            };
            let details = [("region", from.as_str()), (member, &name), ("change", change)];
            let details =
                details.into_iter().chain(owner.as_ref().map(|it| ("ownerArn", it.as_str())));
            let details = Vec::from_iter(details.map(|(member, text)| (member, Value::Str(text))));
            let now = self.host.node.record_time();
            self.host.audit.event_for((&audience, None), "SynchronizeIdentity", now, "", &details);
        }
    }
}
