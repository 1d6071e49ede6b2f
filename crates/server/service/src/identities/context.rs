//! The context of a call of IAM or STS: its account, its target and its tags.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::ActionRequest;
use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{Handler, Read, Write};
use keyward_api::responses::NoItems;
use keyward_model::limits::TAGS_PER_ENTITY_MAX;
use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_oidc::Issuer;
use keyward_policy::eq_ignore_case;
use keyward_state::{BUILT_IN_PREFIX, Entity, State};
use parking_lot::Mutex;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::access::authorize::{Decisions, Requester};
use crate::access::call::Caller;
use crate::resolve;

/// A page ends once it has this size. It is built on an async thread, and must fit a message of gRPC.
const PAGE_BYTES: usize = 1 << 20;

/// The context of a call of an action.
pub(crate) struct ActionContext<'a> {
    pub(crate) state: &'a Arc<State>,
    pub(crate) requester: Requester<'a>,
    pub(crate) caller: &'a Caller,
    pub(crate) request: &'a ActionRequest,
    /// The account that the call concerns. Only operators can choose it.
    pub(crate) account: AccountId,
    /// The entity that the request names, if it exists.
    pub(crate) target: Option<&'a Entity>,
    /// The tags that the request sets.
    pub(crate) tags: BTreeMap<String, String>,
    pub(crate) deadline: Duration,
}

/// What the handler of an action contributes to the audit record.
#[derive(Default)]
pub(crate) struct ActionNotes {
    pub(crate) decisions: Decisions,
    /// For AuthorizeRequest: the signer and the error of the request that the service asks about.
    pub(crate) signed_request: Mutex<(Option<Arc<Caller>>, Option<KmsError>)>,
}

impl<'a> ActionContext<'a> {
    pub(crate) fn new(
        state: &'a Arc<State>,
        requester: Requester<'a>,
        caller: &'a Caller,
        request: &'a ActionRequest,
        deadline: Duration,
    ) -> Result<Self, KmsError> {
        let account = request.text(p::Account).parse().unwrap_or(requester.account());
        let mut ctx = Self {
            state,
            requester,
            caller,
            request,
            account,
            target: None,
            tags: BTreeMap::new(),
            deadline,
        };
        // A denial names the target, so it must not depend on what another account has.
        if account == requester.account() || requester.identity.is_operator() {
            ctx.target = ctx.find_target().map(|target| &**target);
        }
        for (key, value) in ctx.inherited_tags().chain(request.pairs(p::Tags)) {
            resolve::tag_key(key)?;
            if ctx.tags.keys().any(|known| eq_ignore_case(known, key)) {
                let message =
                    format!("Duplicate tag key '{key}'. Tag keys are not case-sensitive.");
                return Err(KmsError::new(ErrorCode::TagException, message));
            }
            ctx.tags.insert(key.to_owned(), value.to_owned());
        }
        if ctx.tags.len() > TAGS_PER_ENTITY_MAX {
            return Err(KmsError::validation(format!(
                "Value at 'tags' must have at most {TAGS_PER_ENTITY_MAX} items"
            )));
        }
        Ok(ctx)
    }

    /// Returns the parameter that names an entity of this kind.
    pub(crate) fn name(&self, kind: EntityKind) -> Option<&'a str> {
        match kind {
            EntityKind::User | EntityKind::Service => self.request.get(p::UserName),
            EntityKind::Group => self.request.get(p::GroupName),
            EntityKind::Role => self.request.get(p::RoleName),
            EntityKind::Policy => self.request.get(p::PolicyName),
            EntityKind::OidcProvider => {
                // Denials quote the name, and an invalid URL can contain a password. It creates
                // nothing, so only its name may be left out.
                let url = self.request.get(p::Url)?;
                let has_name = Issuer::parse(url).is_ok() || !url.contains(['@', '?', '#']);
                Some(url.strip_prefix("https://").filter(|_| has_name).unwrap_or(""))
            }
        }
    }

    pub(crate) fn find_target(&self) -> Option<&'a Arc<Entity>> {
        let (state, identity) = (self.state, &self.requester.identity);
        let (request, at) = (self.request, |arn| state.entities_at(arn).next());
        let (kind, found) = match self.request.action.handler {
            Handler::AssumeRole => {
                return at(request.text(p::RoleArn)).filter(|role| role.kind == EntityKind::Role);
            }
            Handler::Write(_, Write::Create) => return None,
            Handler::Read(kind, Read::AccessKeyLastUsed) => {
                let key = state.access_key(self.request.text(p::AccessKeyId))?;
                (kind, state.entity(&state.home_of(key), key.principal.as_str()))
            }
            Handler::Read(kind, _) | Handler::Write(kind, _) => match self.name(kind) {
                _ if kind == EntityKind::Policy => (kind, at(request.text(p::PolicyArn))),
                _ if kind == EntityKind::OidcProvider => {
                    (kind, at(request.text(p::OpenIDConnectProviderArn)))
                }
                Some(name) => (kind, state.entity_named(kind, self.account, name)),
                None => (kind, state.entity(&identity.home, identity.principal.arn.as_str())),
            },
            _ => return None,
        };
        found.filter(|found| {
            found.kind == kind
                && (found.account == self.account || found.arn.starts_with(BUILT_IN_PREFIX))
        })
    }

    /// Returns the ARN that policies see as the resource, even if it does not exist.
    pub(crate) fn resource(&self) -> String {
        let request = self.request;
        match (self.target, request.action.handler) {
            (Some(target), _) => target.arn.clone(),
            (None, Handler::AssumeRole) => request.text(p::RoleArn).to_owned(),
            (None, Handler::List(EntityKind::Policy | EntityKind::OidcProvider)) => "*".to_owned(),
            (None, Handler::GetInstanceProfile) => {
                let name = request.text(p::InstanceProfileName);
                format!("arn:aws:iam::{}:instance-profile/{name}", self.account)
            }
            (None, Handler::ListVirtualMfaDevices) => format!("arn:aws:iam::{}:mfa/", self.account),
            (None, Handler::List(kind)) => {
                kind.arn(self.account, request.get(p::PathPrefix).unwrap_or("/"))
            }
            (None, Handler::Read(kind, _) | Handler::Write(kind, _)) => match self.name(kind) {
                Some(name) => kind
                    .arn(self.account, &format!("{}{name}", request.get(p::Path).unwrap_or("/"))),
                None => {
                    let arn =
                        request.get(p::PolicyArn).or(request.get(p::OpenIDConnectProviderArn));
                    arn.unwrap_or("*").to_owned()
                }
            },
            _ => "*".to_owned(),
        }
    }

    pub(crate) fn target(&self) -> Result<&'a Entity, KmsError> {
        self.target.ok_or_else(|| {
            match (self.resource().as_str(), self.request.get(p::AccessKeyId)) {
                ("*", Some(id)) => {
                    KmsError::not_found(format!("The Access Key with id {id} cannot be found."))
                }
                ("*", None) => KmsError::validation(
                    "Must specify userName when calling with non-User credentials",
                ),
                (arn, _) => KmsError::not_found(format!(
                    "{arn} cannot be found in account {}.",
                    self.account
                )),
            }
        })
    }

    /// Returns the empty list `name`.
    pub(crate) fn no_items(&self, name: &str) -> Result<ActionResponse, KmsError> {
        let (items, marker) = self.page([], |()| ())?;
        Ok(NoItems { list: [(name.to_owned(), items)].into(), is_truncated: false, marker }.into())
    }

    /// Returns a page of a list, and the marker of the next. Sorts and deduplicates the items by their
    /// sort keys.
    pub(crate) fn page<T, Shown: serde::Serialize>(
        &self,
        items: impl IntoIterator<Item = (String, T)>,
        mut show: impl FnMut(T) -> Shown,
    ) -> Result<(Vec<Shown>, Option<String>), KmsError> {
        let after =
            resolve::marker::<String>('e', self.request.get(p::Marker))?.unwrap_or_default();
        let mut items: Vec<_> = items.into_iter().filter(|(text, _)| *text > after).collect();
        items.sort_by(|a, b| a.0.cmp(&b.0));
        items.dedup_by(|a, b| a.0 == b.0);
        // Approvals can be large.
        let default = if self.request.action.handler == Handler::ListApprovals { 5 } else { 100 };
        let limit = self.request.number(p::MaxItems).unwrap_or(default) as usize;
        let (mut shown, mut bytes, mut last, count) = (Vec::new(), 0, String::new(), items.len());
        for (key, item) in items.into_iter().take(limit) {
            if bytes >= PAGE_BYTES {
                break;
            }
            let item = show(item);
            (bytes, last) = (bytes + serde_json::to_vec(&item).map_or(0, |json| json.len()), key);
            shown.push(item);
        }
        let marker = (count > shown.len()).then(|| resolve::marker_of('e', &last));
        Ok((shown, marker))
    }
}

/// Returns a time in RFC 3339, in whole seconds.
pub(crate) fn date(time: Timestamp) -> Option<String> {
    OffsetDateTime::from_unix_timestamp(time.0 / 1000).ok()?.format(&Rfc3339).ok()
}
