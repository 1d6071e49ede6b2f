//! SearchKeys, which finds keys by alias, description, tag, state and last use.

mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{FoundKey, FoundKeys};
use keyward_model::{KeyId, KeyState, KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Key, State};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Analyses;
use super::as_caller::Clock;
use crate::identities::context::{ActionContext, date};
use crate::keys::Keys;
use crate::resolve;
use crate::searches::Searcher;
use view::{View, Viewer};

impl<E: NodeEnv> Analyses<E> {
    /// A key that another node has just used must not look unused. Returns the nodes that did not respond too.
    pub(super) async fn with_latest_uses(
        &self,
        ctx: &ActionContext<'_>,
        keys: &Keys<E>,
    ) -> Result<(Arc<State>, Vec<NodeId>), KmsError> {
        let turn = self.searches.turn_of(Searcher::of(&ctx.requester), ctx.deadline).await?;
        let silent = keys.collect_key_uses(ctx.deadline).await;
        drop(turn);
        Ok((self.host.admit(ctx.deadline).await?, silent))
    }

    pub(crate) async fn search_keys(
        &self,
        ctx: &ActionContext<'_>,
        keys: &Arc<Keys<E>>,
    ) -> Result<ActionResponse, KmsError> {
        let filter = Filter::of(ctx)?;
        let (mut state, mut silent) = (Arc::clone(ctx.state), Vec::new());
        let is_first_page = ctx.request.get(p::Marker).or(ctx.request.get(p::KeyId)).is_none();
        if filter.tests_use() && is_first_page {
            (state, silent) = self.with_latest_uses(ctx, keys).await?;
        }
        let keys = Arc::clone(keys);
        self.search_as_caller(ctx, state, move |ctx, clock| {
            let last_use = |key: &Key| keys.last_use(ctx.state, &key.id);
            let viewer = &Viewer::new(ctx, &last_use);
            let mut page = Page::default();
            match ctx.request.get(p::KeyId) {
                Some(text) => page.add(&named_key(viewer, text)?, &filter),
                None => page.search(viewer, &filter, clock)?,
            }
            let silent = silent.iter().filter(|_| page.uses_since.is_some()).map(|node| {
                format!("node {node} did not respond, so its last calls may be missing")
            });
            let not_covered = page.not_covered(viewer).into_iter().chain(silent).collect();
            let (marker, searched) = page.end.unzip();
            Ok(FoundKeys {
                keys: page.keys,
                marker,
                searched: searched.unwrap_or(1.0),
                not_covered,
            }
            .into())
        })
        .await
    }
}

/// Resolves the key that the request names. Any call reveals whether a key exists in the caller's
/// own account, but a key of another account requires permission for DescribeKey.
fn named_key<'a>(viewer: &'a Viewer<'a>, text: &str) -> Result<View<'a>, KmsError> {
    let ctx = viewer.ctx;
    if ctx.request.get(p::Marker).is_some() {
        return Err(resolve::invalid_marker());
    }
    let is_chosen = |view: &View<'_>| match ctx.requester.identity.is_operator() {
        true => ctx.searched_account().is_none_or(|account| account == view.key.account),
        false => viewer.owns(view.key) || view.is_described(),
    };
    ctx.find_key(text)?.map(|key| viewer.view(key)).filter(is_chosen).ok_or_else(|| {
        KmsError::not_found(format!("Key '{text}' does not exist, or is not yours to describe"))
    })
}

struct Filter {
    /// The text to search for, in lower case.
    text: Option<String>,
    tag_key: Option<String>,
    tag_value: Option<String>,
    state: Option<KeyState>,
    used_since: Option<Timestamp>,
    unused_since: Option<Timestamp>,
}

impl Filter {
    fn of(ctx: &ActionContext<'_>) -> Result<Self, KmsError> {
        let request = ctx.request;
        let time = |name, text: Option<_>| {
            let parse = |text| match OffsetDateTime::parse(text, &Rfc3339) {
                Ok(time) => Ok(Timestamp(time.unix_timestamp() * 1000)),
                Err(_) => Err(KmsError::validation(format!(
                    "{name} '{text}' is not a time: use RFC 3339, as in 2026-11-25T12:00:00Z"
                ))),
            };
            text.map(parse).transpose()
        };
        let state = |text: &str| {
            KeyState::named(text).ok_or_else(|| {
                let all = KeyState::ALL.map(KeyState::name).join(", ");
                KmsError::validation(format!("'{text}' is not a key state: use one of {all}"))
            })
        };
        Ok(Self {
            text: request.get(p::Text).map(str::to_lowercase),
            tag_key: request.get(p::TagKey).map(str::to_owned),
            tag_value: request.get(p::TagValue).map(str::to_owned),
            state: request.get(p::KeyState).map(state).transpose()?,
            used_since: time("UsedSince", request.get(p::UsedSince))?,
            unused_since: time("UnusedSince", request.get(p::UnusedSince))?,
        })
    }

    fn tests_use(&self) -> bool {
        self.used_since.or(self.unused_since).is_some()
    }

    /// Returns whether the key matches. `Err` has the permission without which that is unknown.
    /// A member is never read before its permission is decided.
    fn matches(&self, view: &View<'_>) -> Result<bool, &'static str> {
        let key = view.key;
        if let Some(text) = &self.text {
            let has = |name: &str| name.to_lowercase().contains(text);
            let is_named = view.aliases().any(|alias| has(alias.as_str()))
                || has(&key.id.to_string())
                || (text.starts_with("arn:") && has(view.arn()));
            if !is_named && !view.is_described() {
                return Err("kms:DescribeKey");
            }
            if !is_named && !has(&key.description) {
                return Ok(false);
            }
        }
        if self.state.is_some() && Some(view.state().ok_or("kms:DescribeKey")?) != self.state {
            return Ok(false);
        }
        if self.tag_key.is_some() || self.tag_value.is_some() {
            let is = |wanted: &Option<String>, text| wanted.as_ref().is_none_or(|it| it == text);
            let mut tags =
                view.has_tags().then(|| key.tags.iter()).ok_or("kms:ListResourceTags")?;
            if !tags.any(|(name, value)| is(&self.tag_key, name) && is(&self.tag_value, value)) {
                return Ok(false);
            }
        }
        if !self.tests_use() {
            return Ok(true);
        }
        let last = view.last_use().ok_or("kms:GetKeyLastUsage")?;
        Ok(self.used_since.is_none_or(|time| last.is_since(time))
            && self.unused_since.is_none_or(|time| !last.is_since(time)))
    }
}

/// The place of a key in the list: whether it lacks an alias, its first alias, and its id.
type Place<'a> = (bool, &'a str, KeyId);

#[derive(Default)]
struct Page {
    keys: Vec<FoundKey>,
    /// If there are more keys: the marker, and the share of keys up to it.
    end: Option<(String, f64)>,
    /// The keys that the filter could not test, by the missing permission.
    untested: BTreeMap<&'static str, usize>,
    /// The time from which the page relies on knowing every use.
    uses_since: Option<Timestamp>,
}

impl Page {
    fn search(
        &mut self,
        viewer: &Viewer<'_>,
        filter: &Filter,
        clock: &Clock<'_>,
    ) -> Result<(), KmsError> {
        let (ctx, state) = (viewer.ctx, viewer.ctx.state);
        let marker = resolve::marker::<String>('s', ctx.request.get(p::Marker))?;
        let after = marker.as_deref().map(|text| {
            let place = text
                .split_once(' ')
                .and_then(|(alias, id)| Some((alias.is_empty(), alias, id.parse::<KeyId>().ok()?)));
            place.ok_or_else(resolve::invalid_marker)
        });
        let after: Option<Place<'_>> = after.transpose()?;
        let accounts = match ctx.searched_account() {
            Some(account) => vec![account],
            None => state.account_budgets().map(|(account, _)| account).collect(),
        };
        let (mut total, mut left, reach) = (0_u32, Vec::new(), ctx.requester.key_reach());
        for account in accounts {
            clock.check()?;
            for id in state
                .list_keys(account, None, usize::MAX)
                .items
                .into_iter()
                .filter(|id| reach.includes(state, id))
            {
                let Some(alias) = viewer.listed_alias(id) else { continue };
                let place = (alias.is_empty(), alias, id);
                total += 1;
                if Some(place) > after {
                    left.push(Reverse(place));
                }
            }
        }
        // A heap sorts only as far as the page gets.
        let (mut left, is_over) = (BinaryHeap::from(left), clock.begin_page());
        let limit = ctx.max_items();
        while let Some(Reverse((_, alias, id))) = left.pop() {
            if let Some(key) = state.key(&id) {
                self.add(&viewer.view(key), filter);
            }
            if !left.is_empty() && (self.keys.len() >= limit || is_over()) {
                let rest = u32::try_from(left.len()).unwrap_or(total);
                let marker = resolve::marker_of('s', &format!("{alias} {id}"));
                self.end = Some((marker, 1.0 - f64::from(rest) / f64::from(total)));
                break;
            }
        }
        Ok(())
    }

    fn add(&mut self, view: &View<'_>, filter: &Filter) {
        let matches = filter.matches(view);
        if let Err(permission) = matches {
            *self.untested.entry(permission).or_default() += 1;
            return;
        }
        if matches == Ok(true) {
            self.keys.push(view.shown());
        }
        let Some(last) = view.decided_last_use() else { return };
        let asked = filter.used_since.into_iter().chain(filter.unused_since).min();
        let since = last.time().unwrap_or(view.key.created).max(asked.unwrap_or(Timestamp(0)));
        self.uses_since = Some(self.uses_since.map_or(since, |known| known.min(since)));
    }

    fn not_covered(&self, viewer: &Viewer<'_>) -> Vec<String> {
        let (ctx, state) = (viewer.ctx, viewer.ctx.state);
        let day = |time| date(time).unwrap_or_default();
        let mut gaps = Vec::new();
        if !viewer.lists_keys && ctx.request.get(p::KeyId).is_none() {
            let aliased = viewer.lists_aliases.then(|| "have an alias".to_owned());
            let reported = viewer
                .usage_since
                .map(|since| format!("were created or used since {}", day(since)));
            let which = Vec::from_iter(aliased.into_iter().chain(reported)).join(", or ");
            gaps.push(format!("without kms:ListKeys, you see only keys that {which}"));
        }
        gaps.extend(self.untested.iter().map(|(permission, count)| {
            let keys = if *count == 1 { "key" } else { "keys" };
            format!("the search could not test {count} {keys} on which you lack {permission}")
        }));
        if let (Some(start), Some(needed)) = (state.key_uses_since(), self.uses_since)
            && needed < start
        {
            gaps.push(format!("uses before {} were not tracked", day(start)));
        }
        let wall_now = Timestamp(ctx.requester.now.0 - state.clock_offset_ms);
        gaps.extend(self.uses_since.iter().flat_map(|it| state.unknown_key_uses(*it, wall_now)));
        gaps
    }
}
