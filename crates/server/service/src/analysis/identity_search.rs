//! SearchIdentities, which finds principals. A caller sees each member only if an older call would
//! show it.

use std::sync::Arc;

use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{FoundIdentities, FoundIdentity, GroupOfUser, HeldCertificate};
use keyward_model::{AccountId, EntityKind, KmsError, SERVICE_ARN_PREFIX};
use keyward_policy::PrincipalName;
use keyward_raft::NodeEnv;
use keyward_state::{Entity, HomeId, Principal, State};

use super::Analyses;
use super::as_caller::Clock;
use crate::access::authenticate::Identity;
use crate::access::authorize::principals::shown_text;
use crate::identities::context::{ActionContext, date};
use crate::identities::iam_read::attached_policy;
use crate::resolve;

impl<E: NodeEnv> Analyses<E> {
    pub(crate) async fn search_identities(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let state = Arc::clone(ctx.state);
        self.search_as_caller(ctx, state, |ctx, clock| Viewer::new(ctx).respond(clock)).await
    }
}

/// A principal. Only operators and backup identities have no entity.
#[derive(Clone, Copy)]
enum Found<'a> {
    Entity(&'a Entity),
    Local(&'a Principal),
}

impl<'a> Found<'a> {
    fn arn(self) -> &'a str {
        match self {
            Self::Entity(entity) => &entity.arn,
            Self::Local(principal) => principal.arn.as_str(),
        }
    }

    fn kind(self) -> &'static str {
        match self {
            Self::Entity(entity) => entity.kind.name(),
            Self::Local(principal) if principal.kinds.operator => "operator",
            Self::Local(_) => "backup",
        }
    }

    fn account(self) -> AccountId {
        match self {
            Self::Entity(entity) => entity.account,
            Self::Local(principal) => principal.arn.account(),
        }
    }

    /// Returns the linked Region that created the principal.
    fn other_home(self, state: &State) -> Option<HomeId> {
        match self {
            Self::Entity(entity) => Some(entity.home).filter(|home| *home != state.region_id()),
            Self::Local(_) => None,
        }
    }
}

fn is_principal(entity: &Entity) -> bool {
    matches!(entity.kind, EntityKind::User | EntityKind::Role | EntityKind::Service)
}

struct Viewer<'a> {
    ctx: &'a ActionContext<'a>,
    is_operator: bool,
    lists_users: bool,
    lists_roles: bool,
    /// Whether the caller may call SimulateRequest, which reveals whether a principal exists and
    /// whether it is enabled.
    simulates: bool,
}

impl<'a> Viewer<'a> {
    fn new(ctx: &'a ActionContext<'a>) -> Self {
        Self {
            ctx,
            is_operator: ctx.requester.identity.is_operator(),
            lists_users: ctx.permits("iam:ListUsers", None),
            lists_roles: ctx.permits("iam:ListRoles", None),
            simulates: ctx.permits("keyward:SimulateRequest", None),
        }
    }

    fn respond(&self, clock: &Clock<'_>) -> Result<ActionResponse, KmsError> {
        let (request, state) = (self.ctx.request, self.ctx.state);
        let (named, kind) = (request.get(p::Principal), request.get(p::IdentityKind));
        let mut all = match named {
            Some(text) => self.named(text)?,
            None => self.listed(),
        };
        let place = |one: &Found<'a>| (one.arn(), one.other_home(state));
        all.sort_by_key(place);
        // As in IAM's lists, an ARN stands for the principal of this Region, if there is one.
        if !self.is_operator {
            all.dedup_by_key(|one| one.arn());
        }
        let marker = resolve::marker::<String>('i', request.get(p::Marker))?;
        let first = match &marker {
            Some(marker) => {
                let (arn, count) = marker.rsplit_once(' ').ok_or_else(resolve::invalid_marker)?;
                let count: usize = count.parse().map_err(|_| resolve::invalid_marker())?;
                let start = all.partition_point(|one| one.arn() < arn);
                start + all[start..].iter().take(count).filter(|one| one.arn() == arn).count()
            }
            None => 0,
        };
        let (text, is_over) = (request.text(p::Text).to_lowercase(), clock.begin_page());
        let (mut found, mut end) = (Vec::new(), None);
        for (index, one) in all.iter().enumerate().skip(first) {
            if index > first && (found.len() >= self.ctx.max_items() || is_over()) {
                end = Some(index);
                break;
            }
            if kind.is_none_or(|kind| kind == one.kind())
                && one.arn().to_lowercase().contains(&text)
            {
                found.push(self.show(*one, named.is_some()));
            }
        }
        // The marker has the last ARN, and how many principals with it were passed.
        let marker = end.map(|end| {
            let arn = all[end - 1].arn();
            let count = end - all.partition_point(|one| one.arn() < arn);
            resolve::marker_of('i', &format!("{arn} {count}"))
        });
        let count = |number: usize| f64::from(u32::try_from(number).unwrap_or(u32::MAX));
        let gaps = if named.is_some() { Vec::new() } else { self.not_covered(kind) };
        let searched = end.map_or(1.0, |end| count(end) / count(all.len()));
        let not_covered = gaps.into_iter().map(str::to_owned).collect();
        Ok(FoundIdentities { identities: found, marker, searched, not_covered }.into())
    }

    fn not_covered(&self, wanted: Option<&str>) -> Vec<&'static str> {
        let asks_for = |kind| wanted.is_none_or(|wanted| wanted == kind);
        let gaps = [
            (asks_for("user") && !self.lists_users, "without iam:ListUsers, you see no users"),
            (asks_for("role") && !self.lists_roles, "without iam:ListRoles, you see no roles"),
            (
                matches!(wanted, Some("service" | "operator")) && !self.is_operator,
                "only operators can list services and operators",
            ),
        ];
        gaps.into_iter().filter_map(|(applies, why)| applies.then_some(why)).collect()
    }

    /// Returns whether one of the caller's lists has the principal.
    fn lists(&self, one: Found<'_>) -> bool {
        let is_listed = match one.kind() {
            "user" => self.lists_users,
            "role" => self.lists_roles,
            _ => self.is_operator,
        };
        is_listed && self.ctx.searched_account().is_none_or(|account| account == one.account())
    }

    fn listed(&self) -> Vec<Found<'a>> {
        let state = self.ctx.state;
        let prefix = self.ctx.searched_account().map(|account| format!("arn:aws:iam::{account}:"));
        let entities = state.entities_below(prefix.unwrap_or_default());
        let entities = entities.filter(|one| is_principal(one)).map(|one| Found::Entity(one));
        let local = state.principals().filter(|one| one.kinds.is_local());
        entities.chain(local.map(|one| Found::Local(one))).filter(|one| self.lists(*one)).collect()
    }

    /// Returns the principals that a text names: one for each Region that has created such a one.
    fn named(&self, text: &str) -> Result<Vec<Found<'a>>, KmsError> {
        let (state, account) = (self.ctx.state, self.ctx.account);
        let arn_of = |kind, account, name: &str| {
            state.entity_named(kind, account, name).map(|one| one.arn.clone()).unwrap_or_default()
        };
        let arn = match (text.split_once('/'), PrincipalName::parse_aws(text)) {
            (Some(("user", name)), _) => arn_of(EntityKind::User, account, name),
            (Some(("role", name)), _) => arn_of(EntityKind::Role, account, name),
            (Some(("service", name)), _) => format!("{SERVICE_ARN_PREFIX}{name}"),
            (_, Some(PrincipalName::RoleSession { account, role, .. })) => {
                arn_of(EntityKind::Role, account, &role)
            }
            _ => text.to_owned(),
        };
        let entities = state.entities_at(&arn).filter(|one| is_principal(one));
        let local = arn.parse().ok().and_then(|arn| state.principal(&arn));
        let local = local.filter(|one| one.kinds.is_local()).map(|one| Found::Local(one));
        let mut all: Vec<_> =
            local.into_iter().chain(entities.map(|it| Found::Entity(it))).collect();
        all.retain(|one| {
            self.lists(*one)
                || matches!(one, Found::Entity(entity) if self.is_caller(entity)
                    || self.simulates_as(entity)
                    || self.reads(entity, "Get{}"))
        });
        if all.is_empty() {
            return Err(KmsError::not_found(format!(
                "'{text}' is not a principal that you may see: use user/NAME, role/NAME, \
                 service/NAME or an ARN"
            )));
        }
        Ok(all)
    }

    fn is_caller(&self, entity: &Entity) -> bool {
        let own = self.ctx.requester.identity.entity;
        own.is_some_and(|own| own.arn == entity.arn && own.home == entity.home)
    }

    fn simulates_as(&self, entity: &Entity) -> bool {
        let is_chosen = self.ctx.searched_account().is_none_or(|own| own == entity.account);
        self.simulates && (is_chosen || entity.kind == EntityKind::Service)
    }

    /// Returns whether the caller may call an action on the entity. `{}` stands for its kind.
    fn reads(&self, entity: &Entity, action: &str) -> bool {
        let ActionContext { state, account, .. } = self.ctx;
        if self.is_operator {
            return self.ctx.searched_account().is_none_or(|chosen| chosen == entity.account);
        }
        // IAM finds an entity by its name, and so cannot reach every namesake.
        let by_name = state.entity_named(entity.kind, *account, entity.name());
        entity.kind != EntityKind::Service
            && by_name.is_some_and(|found| found.arn == entity.arn && found.home == entity.home)
            && self.ctx.permits(&permission(entity, action), Some(entity))
    }

    fn show(&self, one: Found<'_>, has_details: bool) -> FoundIdentity {
        let state = self.ctx.state;
        let mut shown = FoundIdentity {
            arn: one.arn().to_owned(),
            name: one.arn().rsplit('/').next().unwrap_or_default().to_owned(),
            kind: one.kind().to_owned(),
            account: one.account().to_string(),
            ..FoundIdentity::default()
        };
        let (mut hidden, mut sees_certificates) = (Vec::new(), self.is_operator);
        let principal = match one {
            Found::Local(principal) => {
                shown.enabled = Some(!principal.is_disabled());
                shown.creation_date = date(principal.created);
                Some(principal)
            }
            Found::Entity(entity) => {
                match self.simulates_as(entity) || self.is_caller(entity) {
                    true => shown.enabled = Some(Identity::of(state, entity).is_some()),
                    false => hidden.push("keyward:SimulateRequest".to_owned()),
                }
                if self.lists(one) || self.reads(entity, "Get{}") {
                    shown.creation_date = date(entity.created);
                    shown.description = Some(entity.description.to_string());
                    if let Some(trust) = entity.trust.as_ref().filter(|_| has_details) {
                        shown.trust_policy = Some(shown_text(state, trust));
                    }
                }
                if has_details {
                    self.add_details(entity, &mut shown, &mut hidden);
                    // Whoever may list one kind of credential may list the other.
                    sees_certificates |= self.reads(entity, "ListAccessKeys");
                    let is_hidden = !sees_certificates && entity.kind != EntityKind::Service;
                    hidden.extend(is_hidden.then(|| permission(entity, "ListAccessKeys")));
                }
                entity.principal_arn().and_then(|arn| state.principal_of(&entity.home, &arn))
            }
        };
        shown.hidden = hidden;
        if principal.is_some() && self.is_operator {
            let home = one.other_home(state);
            let peer = state.peer_regions().find(|peer| Some(peer.region_id) == home);
            shown.home_region =
                Some(peer.map_or(self.ctx.requester.region, |peer| &peer.region).to_string());
        }
        if let Some(principal) = principal.filter(|_| sees_certificates) {
            add_certificates(principal, has_details, &mut shown);
        }
        shown
    }

    fn add_details(&self, entity: &Entity, shown: &mut FoundIdentity, hidden: &mut Vec<String>) {
        if entity.kind == EntityKind::Service {
            return;
        }
        let mut may = |action| {
            let is_allowed = self.reads(entity, action);
            hidden.extend((!is_allowed).then(|| permission(entity, action)));
            is_allowed
        };
        let find = |arn: &String| self.ctx.state.entity(&entity.home, arn);
        let gets = may("Get{}");
        if let Some(boundary) = entity.boundary.as_deref().filter(|_| gets) {
            shown.permissions_boundary = Some(boundary.into());
        }
        if gets || may("List{}Tags") {
            shown.tags = Some(entity.tags.clone());
        }
        if may("ListAttached{}Policies") {
            let policies = entity.attached.iter().filter_map(find);
            shown.attached_policies = Some(policies.map(|one| attached_policy(one)).collect());
        }
        if may("List{}Policies") {
            shown.inline_policies = Some(entity.inline.keys().cloned().collect());
        }
        if entity.kind == EntityKind::User && may("ListGroupsFor{}") {
            let groups = entity.groups.iter().filter_map(find);
            shown.groups = Some(
                groups
                    .map(|one| GroupOfUser {
                        group_name: one.name().to_owned(),
                        arn: one.arn.clone(),
                    })
                    .collect(),
            );
        }
    }
}

fn permission(entity: &Entity, action: &str) -> String {
    let kind = if entity.kind == EntityKind::Role { "Role" } else { "User" };
    format!("iam:{}", action.replace("{}", kind))
}

fn add_certificates(principal: &Principal, has_details: bool, shown: &mut FoundIdentity) {
    let current = || principal.certificates.iter().filter(|(_, record)| !record.superseded);
    let ends = current().filter(|(_, record)| !record.revoked).map(|(_, record)| record.not_after);
    if let Some(last) = ends.max() {
        shown.certificate_expiry = date(last);
    }
    if has_details {
        shown.certificates = Some(
            current()
                .map(|(serial, record)| HeldCertificate {
                    serial: hex::encode(serial),
                    not_after: date(record.not_after),
                    revoked: record.revoked,
                })
                .collect(),
        );
    }
}
