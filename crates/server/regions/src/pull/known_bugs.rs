//! The known bugs that change what Regions send and receive.

use std::borrow::Cow;

use keyward_env::sabotage::{Bug, on};
use keyward_model::Timestamp;
use keyward_state::{Entity, ForeignPrincipal, KeyView, Lineage, State};

/// Returns the view as this Region sends it. With certain known bugs switched on, parts are
/// missing.
pub(super) fn sabotage_sent_view(mut view: KeyView) -> KeyView {
    if on(Bug::DeletionNotReported) {
        view.deletions.clear();
    }
    if on(Bug::DeclinedOfferNotReported) {
        view.declined_offer = None;
    }
    view
}

/// Returns the principal as this Region sends it. With a certain known bug switched on, a part is
/// missing.
pub(super) fn sabotage_sent_principal(mut sent: ForeignPrincipal) -> ForeignPrincipal {
    if on(Bug::DisabledPrincipalNotReported) {
        sent.principal.disable_counts.clear();
    }
    sent
}

/// Returns the entity as this Region sends it. With a certain known bug switched on, a part is
/// missing.
pub(super) fn sabotage_sent_entity(mut sent: Entity) -> Entity {
    if on(Bug::LostRestrictionOverwritten) {
        sent.changes.clear();
    }
    sent
}

/// Changes received principals if a certain known bug is switched on. Otherwise, they stay as they
/// are.
pub(super) fn sabotage_received_principals(
    state: &State,
    received: &[ForeignPrincipal],
) -> Vec<ForeignPrincipal> {
    let mut received = received.to_vec();
    if on(Bug::AnyUpdateEnablesPrincipal) {
        let entries: Vec<_> = state.feed_after(0).collect();
        for one in received.iter_mut().filter(|one| !one.principal.is_disabled()) {
            let same = |known: &ForeignPrincipal| {
                known.home_id == one.home_id && known.principal.arn == one.principal.arn
            };
            let known =
                entries.iter().filter_map(|entry| state.replicated_principal(entry)).find(same);
            let counts = known.into_iter().flat_map(|known| known.principal.disable_counts);
            for (history, count) in counts {
                let merged = one.principal.disable_counts.entry(history).or_default();
                (merged.total, merged.lifted) = (count.total, count.total);
            }
        }
    }
    received
}

/// Changes received keys if certain known bugs are switched on. Otherwise, they stay as they are.
pub(super) fn sabotage_received_views<'a>(
    state: &State,
    views: &'a [KeyView],
) -> Cow<'a, [KeyView]> {
    let bugs = [
        Bug::OldEpochAccepted,
        Bug::SupersededMaterialDropped,
        Bug::LastEpochOnly,
        Bug::RotationUndone,
        Bug::EarlierDeletionCounts,
    ];
    if !bugs.into_iter().any(on) {
        return Cow::Borrowed(views);
    }
    let mut views = views.to_vec();
    for shared in views.iter_mut().filter_map(|view| view.shared.as_mut()) {
        if on(Bug::LastEpochOnly)
            && let Some(last) = shared.lineage.last().cloned()
        {
            shared.lineage = Lineage::default().followed_by(last);
        }
    }
    for view in &mut views {
        let Some(here) = state.multi_region(&view.key).and_then(|row| row.replication.as_ref())
        else {
            continue;
        };
        if on(Bug::EarlierDeletionCounts)
            && let Some(facts) = &state.region
            && view.deletions.contains_key(&facts.region)
            && let Some(own) = view.shared.as_mut().and_then(|s| s.related.get_mut(&facts.region))
        {
            own.initial.get_or_insert_default();
        }
        if on(Bug::RotationUndone)
            && let Some(key) = state.key(&view.key)
            && let Some(shared) = view.shared.as_mut().filter(|s| s.version > here.version)
        {
            let later = Timestamp(key.current_material().introduced.0 + 1);
            let current = shared.materials.iter_mut().filter(|m| m.id == shared.current);
            current.for_each(|material| material.introduced = material.introduced.max(later));
        }
        let Some(shared) = view.shared.as_mut().filter(|s| s.version <= here.version) else {
            continue;
        };
        if on(Bug::OldEpochAccepted) && shared.version.epoch < here.version.epoch {
            shared.version.epoch.number = here.version.epoch.number + 1;
        }
        if on(Bug::SupersededMaterialDropped) {
            let key = state.key(&view.key);
            shared.materials.retain(|m| key.is_some_and(|key| key.material(&m.id).is_some()));
        }
    }
    Cow::Owned(views)
}
