//! Serves the pulls of other Regions.

use std::time::Duration;

use keyward_env::Env;
use keyward_env::sabotage::{Bug, on};
use keyward_model::Region;
use keyward_state::{Cursor, FeedEntry, State};

use super::known_bugs::{sabotage_sent_entity, sabotage_sent_principal, sabotage_sent_view};
use super::{LONG_POLL_TIMEOUT, LocalRegion, PAGE_CHANGES_MAX};
use crate::link::is_followed;
use crate::messages::{FeedPage, PullRequest, RegionResponse, encode};

/// A page ends with the change that makes it at least this large, in bytes. At 1 Mbit/s, that is a second.
const PAGE_BYTES: usize = 128 * 1024;
/// The most rows of the feed that are read for one page, with the keys that it leaves out.
const ROWS_READ_MAX: usize = 16_384;

/// Returns the next page of the feed, as the Region `reader` may see it.
fn feed_page(state: &State, reader: &Region, request: &PullRequest, now_ms: i64) -> FeedPage {
    let history = state.history_id();
    // If the request's cursor is from another history, the feed starts from the beginning.
    let known = request.applied.history == history || on(Bug::CursorOverHistories);
    let from = request.after.filter(|after| after.history == history).unwrap_or(Cursor {
        index: if known { request.applied.index } else { 0 },
        history,
        ..request.applied
    });
    let from = Cursor { run: state.feed_run(), ..from };
    let own = state.region.as_ref();
    let mut page = FeedPage {
        history,
        ca_certificate: own.map(|facts| facts.ca_certificate.clone()).unwrap_or_default(),
        views: Vec::new(),
        principals: Vec::new(),
        authorities: Vec::new(),
        end: from,
        head: state.feed_head(),
        now_ms,
        access_keys: Vec::new(),
        entities: Vec::new(),
        is_narrow: state.peer_region(reader).is_some_and(|peer| peer.trust.is_some()),
        former_authorities: own
            .and_then(|facts| state.former_authorities().get(&facts.region_id))
            .into_iter()
            .flatten()
            .map(|former| former.certificate.clone())
            .collect(),
    };
    let limit = request.limit.clamp(1, PAGE_CHANGES_MAX) as usize;
    let is_passed = |row: &FeedEntry<'_>| request.without_keys && matches!(row, FeedEntry::Key(_));
    let mut changes = 0;
    let rows = state.feed_after(from.index).take(ROWS_READ_MAX).take_while(|row| {
        changes += usize::from(!is_passed(row));
        changes <= limit
    });
    let rows: Vec<_> = rows.collect();
    let skipped = usize::from(on(Bug::PageSkips) && rows.len() > 1);
    let mut bytes = 0;
    for row in &rows[skipped..] {
        if bytes >= PAGE_BYTES {
            break;
        }
        match row {
            // A Region gets only the keys that are replicated to it.
            FeedEntry::Key(row) if !request.without_keys && row.is_visible_to(reader) => {
                let view = state.view_of(&row.key).map(sabotage_sent_view);
                bytes += view.as_ref().map_or(0, |view| encode(view).len());
                page.views.extend(view);
            }
            FeedEntry::Key(_) => {}
            FeedEntry::Principal(_) | FeedEntry::Foreign(_) => {
                let principal = state.replicated_principal(row).map(sabotage_sent_principal);
                bytes += principal.as_ref().map_or(0, |principal| encode(principal).len());
                page.principals.extend(principal);
            }
            FeedEntry::AccessKey(key) => {
                let view = key.view();
                bytes += encode(&view).len();
                page.access_keys.extend(view);
            }
            FeedEntry::Entity(entity) => {
                bytes += encode(entity).len();
                page.entities.push(sabotage_sent_entity((*entity).clone()));
            }
            FeedEntry::Authority(authority) => {
                bytes += authority.certificate.len();
                page.authorities.extend(keyward_state::ReplicationPart::replicated_authority(row));
            }
        }
        let (index, made) = row.last_change();
        page.end = Cursor { index, made, ..from };
    }
    page
}

/// Returns whether there are changes after the request's cursor.
fn has_changes(state: &State, request: &PullRequest) -> bool {
    request.applied.history != state.history_id() || state.feed_head() > request.applied.index
}

/// How often a waiting pull checks for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Serves a pull of the Region `from`, whose identity the caller has verified. It returns at once
/// if there are changes, and otherwise waits for one.
pub async fn serve_pull<L: LocalRegion>(
    local: &L,
    from: &Region,
    request: &PullRequest,
) -> RegionResponse {
    if !local.leads() && !on(Bug::FollowerServesPulls) {
        return RegionResponse::NotLeader;
    }
    let env = local.env();
    let start = env.boot_now();
    let applied = request.applied;
    let state = local.state();
    let run = if on(Bug::FeedIndexesReused) { 0 } else { applied.run };
    let is_succeeded = state.was_succeeded_by(&applied) && !local.links().get(from).began_history;
    if is_succeeded || state.has_lost_changes_before(&Cursor { run, ..applied }) {
        // `from` has changes that this Region lost. New changes here would get the same numbers,
        // and `from` would ignore them. So this Region begins a new history, which makes all
        // Regions pull everything again. Nodes lose changes only while they are down, so this can
        // happen only once under one leader. If `from` claims it again, `from` is malicious.
        if local.links().get(from).began_history {
            let reason = "this Region has already begun a new history for these changes";
            return RegionResponse::Rejected(reason.to_owned());
        }
        local.begin_new_history().await;
        let began_history = local.state().history_id() != state.history_id();
        local.links().update(from, |link| link.began_history = began_history);
        if !began_history {
            // The puller's position must not count as a confirmation, nor skip changes that it
            // lacks.
            return RegionResponse::NotLeader;
        }
    }
    let peer = state.peer_region(from);
    let is_followed = peer.is_some_and(|peer| is_followed(peer, request.history));
    local.links().update(from, |link| link.note_pull(request, is_followed, start));
    let wait = Duration::from_millis(request.wait_ms).min(LONG_POLL_TIMEOUT);
    while !has_changes(&local.state(), request) && env.boot_now() < start + wait && local.leads() {
        env.sleep(POLL_INTERVAL).await;
    }
    RegionResponse::Page(feed_page(&local.state(), from, request, local.region_now_ms()))
}
