//! Records the changes of who has power here that the feed of a linked Region has brought.

use std::time::Duration;

use keyward_audit::{Audience, Others, Value};
use keyward_model::{AccountId, EntityKind, KmsError, PrincipalArn, Region};
use keyward_raft::NodeEnv;
use keyward_state::{Batch, Command, Envelope, HomeRow, State, apply};

use super::RegionLinks;
use crate::resolve::account_in;

/// A row that a command may change, and the Region that it belongs to.
struct Named {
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
fn named_by(command: &Command, state: &State) -> Option<(Region, Vec<Named>)> {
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

/// A change of who has power, and the accounts that it concerns.
#[derive(PartialEq)]
struct IdentityChange {
    audience: Audience,
    details: Vec<(&'static str, String)>,
}

/// Returns the changes that a command has made between two states.
fn changes(command: &Command, before: &State, after: &State) -> Vec<IdentityChange> {
    let Some((from, rows)) = named_by(command, before) else { return Vec::new() };
    let describe = |named: Named| {
        let (change, audience) = named.change(before, after).zip(named.audience(after))?;
        let (subject, owner) = match named.row {
            Row::Principal(arn) => (("principalArn", arn.to_string()), None),
            Row::Entity(_, arn) => (("entityArn", arn), None),
            Row::AccessKey(owner, id) => {
                (("accessKeyId", id), Some(("ownerArn", owner.to_string())))
            }
            Row::Authority(fingerprint) => (("fingerprint", hex::encode(fingerprint)), None),
        };
        let details = [("region", from.to_string()), subject, ("change", change.to_owned())];
        Some(IdentityChange { audience, details: details.into_iter().chain(owner).collect() })
    };
    rows.into_iter().filter_map(describe).collect()
}

impl<E: NodeEnv> RegionLinks<E> {
    /// Applies a command, and records its changes of identities. The records come first, so that a crash loses
    /// none. If the command fails then, the next pull brings the changes again.
    pub(super) async fn change_recorded(
        &self,
        deadline: Duration,
        command: Command,
    ) -> Result<(), KmsError> {
        let before = self.host.node.state();
        if named_by(&command, &before).is_none_or(|(_, rows)| rows.is_empty()) {
            return self.host.change(deadline, command).await.map(drop);
        }
        let (envelope, mut after) =
            (Envelope::new([0; 16], before.date(), command.clone()), State::clone(&before));
        drop(apply(&mut after, &mut Batch::default(), &envelope));
        let expected = changes(&envelope.command, &before, &after);
        self.record_identities(&expected).await;
        self.host.change(deadline, command).await?;
        let mut others = changes(&envelope.command, &before, &self.host.node.state());
        if others != expected {
            others.retain(|it| !expected.contains(it));
            self.record_identities(&others).await;
        }
        Ok(())
    }

    /// Writes audit records for identity changes. If the trail cannot be written, the records are
    /// deferred, so that a revocation is never held back.
    async fn record_identities(&self, changes: &[IdentityChange]) {
        const NAME: &str = "SynchronizeIdentity";
        let (audit, env) = (&self.host.audit, self.host.env());
        for (at, IdentityChange { audience, details }) in changes.iter().enumerate() {
            let details =
                Vec::from_iter(details.iter().map(|(member, text)| (*member, Value::Str(text))));
            // The records before the last are written with it.
            let is_last = at + 1 == changes.len();
            if !is_last
                || audit.required_event_for(audience, env, (NAME, ""), &details).await.is_err()
            {
                audit.event_for((audience, None), NAME, self.host.node.record_time(), "", &details);
            }
        }
    }
}
