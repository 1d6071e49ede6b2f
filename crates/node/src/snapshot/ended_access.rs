//! Tells the operator which access a restore has ended, and which revocations it cannot know.

use keyward_state::{EndedAccess, State, TOMBSTONE_KEPT_DAYS};
use serde_json::{Value, json};

use super::inspect::format_time;

pub fn strings<T: ToString>(items: impl Iterator<Item = T>) -> Value {
    json!(items.map(|item| item.to_string()).collect::<Vec<_>>())
}

/// Returns the fields of the command's output.
pub fn fields(ended: &EndedAccess) -> [(&'static str, Value); 13] {
    let certificates =
        ended.certificates.iter().map(|(arn, serial)| format!("{arn} {}", hex::encode(serial)));
    let grants = ended.grants.iter().map(|(key, id)| format!("{key} {}", hex::encode(id)));
    [
        ("SessionsEnded", json!(ended.sessions)),
        ("ApprovalsEnded", json!(ended.approvals)),
        ("BreakGlassSealsEnded", strings(ended.seals.iter())),
        ("PrincipalsDisabledLater", strings(ended.principals.iter())),
        ("CertificatesRevokedLater", strings(certificates)),
        ("AccessKeysRevokedLater", strings(ended.access_keys.iter())),
        ("GrantsRevokedLater", strings(grants)),
        ("AuthoritiesRemovedLater", strings(ended.authorities.iter().map(hex::encode))),
        ("OidcProvidersDeletedLater", strings(ended.providers.iter())),
        ("KeysChangedLater", strings(ended.changed_keys.iter())),
        ("EntitiesChangedLater", strings(ended.changed_entities.iter())),
        ("KeyStoresDisconnected", strings(ended.key_stores.iter())),
        ("KeyDeletionsCancelled", strings(ended.spared_keys.iter())),
    ]
}

/// Returns what the operator must still do. `later` are the states that were compared with the
/// backup, and `restored` is the result.
pub fn warnings(ended: &EndedAccess, later: &[State], restored: &State) -> Vec<String> {
    let known_until = later.iter().map(|state| state.time).max();
    let source = match known_until {
        Some(_) => "the last change that --tombstones shows",
        None => "the backup; --tombstones names nothing as new as it",
    };
    let mut warnings = vec![format!(
        "Revocations after {} ({source}) are not known here. Certificates, principals, access keys, \
         grants, policies and keys that were revoked or disabled since then work again. Find these \
         changes in the audit trail, and repeat them.",
        format_time(known_until.unwrap_or(restored.time).0)
    )];
    if !ended.changed_keys.is_empty() || !ended.changed_entities.is_empty() {
        warnings.push(
            "The keys in KeysChangedLater and the entities in EntitiesChangedLater have the state, \
             policies and tags of the backup. Repeat the changes that restricted access."
                .to_owned(),
        );
    }
    if ended.changed_guards {
        warnings.push(
            "The two-person rule or the links with other Regions were changed after the backup, and \
             are as in the backup again. Check `keyward approval list` and `keyward region status`."
                .to_owned(),
        );
    }
    if !ended.key_stores.is_empty() {
        warnings.push(
            "The keys in the stores in KeyStoresDisconnected are unavailable, and the stores have the \
             credentials of the backup. Update those that have changed since, then run `keyward \
             key-store connect`. In a rehearsal, do not connect them: deleting a key here would \
             destroy it in the token of the living Region."
                .to_owned(),
        );
    }
    if !ended.spared_keys.is_empty() {
        warnings.push(
            "The keys in KeyDeletionsCancelled were pending deletion, and are disabled. Their \
             deletion may have been cancelled after the backup. Schedule it again if it is \
             still wanted."
                .to_owned(),
        );
    }
    if restored.peer_regions().next().is_some() {
        warnings.push(format!(
            "Linked Regions send their deletions of access keys and IAM entities again only for \
             {TOMBSTONE_KEPT_DAYS} days. If the backup is older, compare `keyward access-key list` \
             and `keyward principal list` with theirs."
        ));
    }
    if !ended.seals.is_empty() {
        warnings.push(
            "The shares of the accounts in BreakGlassSealsEnded open nothing any more. Run \
             `keyward break-glass seal` for each."
                .to_owned(),
        );
    }
    let can_operate = restored.operators().any(|operator| {
        let mut certificates = operator.certificates.values();
        !operator.is_disabled() && certificates.any(|record| !record.revoked && !record.superseded)
    });
    if !can_operate {
        warnings.push(
            "No operator of the backup has a valid certificate of this Region. Run `keyward cluster \
             recover-operator` before you start the node."
                .to_owned(),
        );
    }
    warnings
}
