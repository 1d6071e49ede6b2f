//! ReviewAccess: for each key of an account, who can use and manage it, and who did.

mod decider;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{KeyCaller, Places, ReviewPage, ReviewedKey, SetId, SharedAccess};
use keyward_api::{Operation, Plane};
use keyward_model::{KeyId, KmsError, PrincipalArn};
use keyward_raft::NodeEnv;
use keyward_usage::Hour;

use self::decider::{Can, Decider};
use super::Analyses;
use super::indirect::{NOT_INCLUDED, Roles};
use super::key_access::Target;
use super::key_access::calls::{Calls, KeyCalls};
use super::policies::Analysis;
use crate::access::authorize::Requester;
use crate::identities::context::ActionContext;
use crate::resolve;

const PAGE_KEYS: u32 = 1000;
const PAGE_TIME: Duration = Duration::from_secs(1);
/// A page ends once its response has about this size.
const PAGE_BYTES: usize = 1_500_000;

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn review_access(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let after = resolve::marker('r', ctx.request.get(p::Marker))?;
        let limit = ctx.request.number(p::MaxItems).unwrap_or(PAGE_KEYS) as usize;
        let keys = ctx.state.list_keys(ctx.account, after, limit).items;
        let calls = self.calls_on(ctx, &keys).await?.ok_or_else(|| {
            ctx.requester.denied("keyward:GetUsage", "*", "because a review shows calls")
        })?;
        self.analyze_for(ctx, PAGE_TIME, move |analysis| Ok(analysis.review(&keys, &calls))).await
    }
}

impl Analysis {
    fn review(&self, keys: &[KeyId], calls: &KeyCalls) -> ActionResponse {
        let roles = Roles::new(self);
        let mut review = Review::new(self, &roles);
        let (mut reviewed, mut last) = (Vec::new(), None);
        for key in keys.iter().filter_map(|id| self.state.key(id)) {
            if last.is_some() && (!self.has_time() || review.tables.bytes > PAGE_BYTES) {
                break;
            }
            reviewed.extend(
                review.key(&Target::new(&self.state, &self.region, key), &calls.by_key[&key.id]),
            );
            last = Some(key.id);
        }
        let (Tables { names, sets, .. }, assumable_by) = (review.tables, review.assumable_by);

        let has_more =
            |last: &KeyId| !self.state.list_keys(self.account, Some(*last), 1).items.is_empty();
        let (since, not_covered) = KeyCalls::coverage(Some(calls));
        let page = ReviewPage {
            names: names.into_list(),
            sets: sets.into_list(),
            keys: reviewed,
            assumable_by,
            marker: last.filter(has_more).map(|id| resolve::marker_of('r', &id.to_string())),
            account: self.account.to_string(),
            region: self.region.to_string(),
            since: since.unwrap_or_default(),
            until: calls.hours.end.to_string(),
            usage_hidden: false,
            not_covered,
            not_included: NOT_INCLUDED.to_owned(),
        };
        page.into()
    }
}

/// The names and sets of a page.
#[derive(Default)]
struct Tables {
    names: Places<String>,
    sets: Places<Vec<usize>>,
    bytes: usize,
}

impl Tables {
    fn name(&mut self, name: String) -> usize {
        let (next, bytes) = (self.names.count(), name.len());
        let place = self.names.of(name);
        self.bytes += if place == next { bytes } else { 0 };
        place
    }

    fn set(&mut self, places: Vec<usize>) -> SetId {
        let (next, bytes) = (self.sets.count(), 5 * places.len());
        let place = self.sets.of(places);
        self.bytes += if place == next { bytes } else { 0 };
        place
    }

    fn set_of(&mut self, names: impl IntoIterator<Item = String>) -> SetId {
        let places = names.into_iter().map(|name| self.name(name)).collect();
        self.set(places)
    }
}

/// A principal, a session that a policy names, or an account that the caller may not see.
struct Subject<'a> {
    requester: Requester<'a>,
    is_ordinary: bool,
    /// The index of the subject's name. A subject without access gets none, so its name is not
    /// revealed.
    place: Option<usize>,
}

struct Review<'a> {
    analysis: &'a Analysis,
    roles: &'a Roles<'a>,
    decider: Decider<'a>,
    /// The principals that the caller may see.
    subjects: Vec<Subject<'a>>,
    /// The others, by their accounts and home Regions.
    hidden: Vec<Vec<Requester<'a>>>,
    tables: Tables,
    assumable_by: BTreeMap<String, SetId>,
}

impl<'a> Review<'a> {
    fn new(analysis: &'a Analysis, roles: &'a Roles<'a>) -> Self {
        let (decider, mut subjects, mut hidden) =
            (Decider::new(analysis), Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for requester in
            analysis.until_late(&roles.all).copied().filter(|one| is_asked(analysis, roles, one))
        {
            match analysis.is_hidden(&requester) {
                true => hidden
                    .entry((requester.account(), requester.identity.home))
                    .or_default()
                    .push(requester),
                false => subjects.push(Subject {
                    requester,
                    is_ordinary: decider.is_ordinary(&requester),
                    place: None,
                }),
            }
        }
        let hidden = hidden.into_values().collect();
        Self {
            analysis,
            roles,
            decider,
            subjects,
            hidden,
            tables: Tables::default(),
            assumable_by: BTreeMap::new(),
        }
    }

    /// Returns what each subject with any access can do, by the place of its name.
    fn access(&mut self, target: &Target) -> BTreeMap<usize, Can> {
        let Self { analysis, roles, decider, subjects, hidden, tables, assumable_by } = self;
        let (state, key) = (&analysis.state, &*target.key);
        let applicable = decider.mask(|action| target.actions.contains(action));
        // Grants are compared only by the last part of a name, since too many matches do no harm.
        let last_part = |arn: &'a str| arn.rsplit(['/', ':']).next().unwrap_or(arn);
        let grantees: BTreeSet<_> = analysis.named(key, &[]).into_iter().map(last_part).collect();
        let is_granted = |arn| {
            !grantees.is_empty() && (grantees.contains("root") || grantees.contains(last_part(arn)))
        };
        let policy = state.key(&key.id).map(|key| state.key_policy(key));
        let named = analysis.named(key, policy.as_slice());
        let is_named = |one: &&Requester<'_>| named.contains(one.identity.arn());
        // To the key's side, those of an account that it does not name are all alike.
        let outsiders = hidden.iter().flat_map(|alike| {
            alike.iter().filter(is_named).chain(alike.iter().find(|one| !is_named(one)))
        });
        let sessions = analysis.sessions(&named).filter(|one| is_asked(analysis, roles, one));
        let mut further: Vec<_> = outsiders
            .copied()
            .chain(sessions)
            .map(|requester| Subject { requester, is_ordinary: false, place: None })
            .collect();

        let mut access = BTreeMap::<usize, Can>::new();
        for Subject { requester, is_ordinary, place } in
            analysis.until_late(subjects.iter_mut().chain(&mut further))
        {
            let arn = requester.identity.arn();
            let can = decider.decide(target, requester, *is_ordinary && !is_granted(arn));
            if can.sometimes & applicable == 0 {
                continue;
            }
            let place = *place.get_or_insert_with(|| {
                if roles.role_of(requester).is_some() {
                    // Roles of one name in linked Regions share an entry.
                    let namesakes = roles.all.iter().filter(|one| {
                        one.identity.principal.arn == requester.identity.principal.arn
                    });
                    let assumers: BTreeSet<_> =
                        namesakes.flat_map(|one| assumers(roles, one)).collect();
                    assumable_by.insert(arn.to_owned(), tables.set_of(assumers));
                }
                let is_secret = analysis.is_hidden(requester) && !named.contains(arn);
                tables.name(if is_secret {
                    analysis.account_name(requester.account(), Some(key), policy.as_slice())
                } else {
                    arn.to_owned()
                })
            });
            let known = access.entry(place).or_default();
            known.sometimes |= can.sometimes & applicable;
            known.always |= can.always & applicable;
        }
        access
    }

    /// Returns the set of those actions in `mask` that can pass.
    fn actions(&mut self, can: Can, mask: u64) -> SetId {
        let actions = self
            .decider
            .actions
            .iter()
            .enumerate()
            .filter(|(bit, _)| (can.sometimes & mask) >> bit & 1 == 1);
        self.tables.set_of(actions.map(|(bit, (_, action))| {
            let mark = if can.always >> bit & 1 == 1 { "" } else { "?" };
            format!("{}{mark}", action.trim_start_matches("kms:"))
        }))
    }

    fn key(
        &mut self,
        target: &Target,
        calls: &BTreeMap<PrincipalArn, Calls>,
    ) -> Option<ReviewedKey> {
        let (state, key, access) = (&self.analysis.state, &target.key, self.access(target));
        let asked = self.analysis.request.get(p::Principal);
        if asked.is_some() && access.is_empty() {
            return None;
        }
        let mut alike = BTreeMap::<Can, (Vec<usize>, u64)>::new();
        access.iter().for_each(|(place, can)| alike.entry(*can).or_default().0.push(*place));
        let mut callers = Vec::new();
        for (arn, calls) in calls {
            let used = self.decider.mask(|(operation, _)| calls.last(*operation).is_some());
            // Totals know neither the sessions of a role, nor that a caller stands for its account.
            let session = format!(
                "arn:aws:sts::{}:assumed-role/{}/",
                arn.account(),
                arn.as_str().rsplit('/').next().unwrap_or_default()
            );
            let names = &self.tables.names;
            let own = [arn.as_str(), &arn.account().root_arn()]
                .into_iter()
                .chain((!self.analysis.sees(arn.account())).then_some(super::outsiders::EVERYBODY))
                .find_map(|name| access.get(&names.find(name)?));
            for can in own
                .into_iter()
                .chain(names.starting_with(&session).filter_map(|place| access.get(&place)))
            {
                alike.entry(*can).or_default().1 |= used;
            }
            let (count, denied, last) = calls.sum();
            callers.push(KeyCaller {
                arn: arn.as_str().to_owned(),
                called: self.tables.set_of(calls.operations().map(|one| one.name().to_owned())),
                unused: self.actions(own.copied().unwrap_or_default(), !used),
                calls: count,
                denied,
                last_hour: last.map(|hour| hour.to_string()),
            });
        }
        let uses = self.decider.mask(|(operation, _)| operation.plane() == Plane::Use);
        let changes_policy =
            self.decider.mask(|(operation, _)| *operation == Operation::PutKeyPolicy);
        let shared = |(can, (principals, used)): (Can, (Vec<usize>, u64))| SharedAccess {
            principals: self.tables.set(principals),
            can_use: self.actions(can, uses),
            can_manage: self.actions(can, !uses),
            unused: self.actions(can, !used),
            can_change_policy: can.sometimes & changes_policy != 0,
        };
        let rotations = key.materials.iter().filter_map(|material| Some(material.rotated?.0));
        let reviewed = ReviewedKey {
            arn: target.arn.clone(),
            aliases: state.alias_names(key.id).map(|alias| alias.as_str().to_owned()).collect(),
            description: key.description.clone(),
            key_state: state.key_state(key).name().to_owned(),
            rotation_period_in_days: key.rotation.enabled.then_some(key.rotation.period_days),
            last_rotated: rotations.max().map(|time| format!("{:.10}", Hour::of(time).to_string())),
            was_used: calls
                .values()
                .flat_map(Calls::operations)
                .any(|one| one.plane() == Plane::Use),
            access: alike.into_iter().rev().map(shared).collect(),
            callers,
        };
        self.tables.bytes += serde_json::to_vec(&reviewed).map_or(0, |json| json.len());
        Some(reviewed)
    }
}

/// Returns the principals and the tokens that can assume a role.
fn assumers(roles: &Roles<'_>, role: &Requester<'_>) -> BTreeSet<String> {
    let check = role.identity_check("sts:GetCallerIdentity", "*");
    let steps = roles.steps_to(&check);
    roles.names(&steps).into_iter().chain(roles.trusted_tokens(&check, &steps)).collect()
}

/// With `Principal`, a review concerns only that one, and the roles that it can assume.
fn is_asked(analysis: &Analysis, roles: &Roles<'_>, one: &Requester<'_>) -> bool {
    analysis.request.get(p::Principal).is_none_or(|arn| {
        !analysis.is_hidden(one)
            && (one.identity.principal.arn.as_str() == arn || assumers(roles, one).contains(arn))
    })
}
