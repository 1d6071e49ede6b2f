//! What a caller may see of a key: each member only if an older call would show it.

use std::cell::OnceCell;

use keyward_api::Operation;
use keyward_api::responses::FoundKey;
use keyward_model::{AliasName, KeyId, KeyState, Timestamp, key_arn};
use keyward_policy::GrantUse;
use keyward_state::{Key, KeyUse};
use keyward_usage::Hour;

use crate::access::authorize::conditions::NO_CONTEXT;
use crate::identities::context::{ActionContext, date};

/// The permissions of a caller that do not depend on a key.
pub(super) struct Viewer<'a> {
    pub(super) ctx: &'a ActionContext<'a>,
    last_use: &'a dyn Fn(&Key) -> Option<KeyUse>,
    is_operator: bool,
    pub(super) lists_keys: bool,
    pub(super) lists_aliases: bool,
    /// If the caller may read usage reports: the time from which they are retained.
    pub(super) usage_since: Option<Timestamp>,
    /// Whether the caller may call WhoCan, which also reveals the state of a key.
    sees_states: bool,
}

/// The last use of a key, as far as the caller may know it.
#[derive(Clone, Copy)]
pub(super) enum LastUse {
    Never,
    Exact(KeyUse),
    /// Usage reports tell only the hour.
    During(Hour),
}

impl LastUse {
    pub(super) fn time(self) -> Option<Timestamp> {
        match self {
            Self::Never => None,
            Self::Exact(used) => Some(used.at),
            Self::During(hour) => Some(hour.time()),
        }
    }

    /// Returns whether the key may have been used at `time` or later.
    pub(super) fn is_since(self, time: Timestamp) -> bool {
        match self {
            Self::Never => false,
            Self::Exact(used) => used.at >= time,
            Self::During(hour) => hour.next().time() > time,
        }
    }
}

/// One key for one caller. Each permission is decided when it is first needed.
pub(super) struct View<'a> {
    viewer: &'a Viewer<'a>,
    pub(super) key: &'a Key,
    arn: OnceCell<String>,
    is_described: OnceCell<bool>,
    has_tags: OnceCell<bool>,
    last_use: OnceCell<Option<LastUse>>,
}

impl<'a> Viewer<'a> {
    pub(super) fn new(
        ctx: &'a ActionContext<'a>,
        last_use: &'a dyn Fn(&Key) -> Option<KeyUse>,
    ) -> Self {
        let is_operator = ctx.requester.identity.is_operator();
        let may = |permission| is_operator || ctx.permits(permission, None);
        let retained = Hour::of(ctx.requester.now).month().start.oldest_retained().time();
        Self {
            ctx,
            last_use,
            is_operator,
            lists_keys: may("kms:ListKeys"),
            lists_aliases: may("kms:ListAliases"),
            usage_since: may("keyward:GetUsage").then_some(retained),
            sees_states: may("keyward:WhoCan"),
        }
    }

    pub(super) fn view(&'a self, key: &'a Key) -> View<'a> {
        let (arn, is_described, has_tags, last_use) = Default::default();
        View { viewer: self, key, arn, is_described, has_tags, last_use }
    }

    pub(super) fn owns(&self, key: &Key) -> bool {
        self.is_operator || key.account == self.ctx.account
    }

    /// Returns whether usage reports have the key, with its first alias.
    fn reports(&self, key: &Key) -> bool {
        self.usage_since.is_some_and(|since| {
            self.owns(key)
                && (key.created >= since || (self.last_use)(key).is_some_and(|it| it.at >= since))
        })
    }

    /// If one of the caller's lists has the key: returns its first visible alias, or an empty text.
    pub(super) fn listed_alias(&self, id: KeyId) -> Option<&'a str> {
        let state = self.ctx.state;
        let is_reported = || state.key(&id).is_some_and(|key| self.reports(key));
        match state.alias_names(id).next() {
            Some(alias) if self.lists_aliases || is_reported() => Some(alias.as_str()),
            _ => (self.lists_keys || is_reported()).then_some(""),
        }
    }
}

impl View<'_> {
    pub(super) fn aliases(&self) -> impl Iterator<Item = &AliasName> {
        let count = match self.viewer.lists_aliases && self.viewer.owns(self.key) {
            true => usize::MAX,
            false => usize::from(self.viewer.reports(self.key)),
        };
        self.viewer.ctx.state.alias_names(self.key.id).take(count)
    }

    pub(super) fn arn(&self) -> &str {
        let region = self.viewer.ctx.requester.region;
        self.arn.get_or_init(|| key_arn(region, self.key.account, self.key.id))
    }

    fn may(&self, operation: Operation) -> bool {
        let (requester, action) = (&self.viewer.ctx.requester, (operation, operation.action()));
        let grant_use = GrantUse::Context(&NO_CONTEXT);
        self.viewer.is_operator
            || requester.key_check(action, self.key, self.arn(), grant_use).passes()
    }

    pub(super) fn is_described(&self) -> bool {
        *self.is_described.get_or_init(|| self.may(Operation::DescribeKey))
    }

    pub(super) fn has_tags(&self) -> bool {
        *self.has_tags.get_or_init(|| self.may(Operation::ListResourceTags))
    }

    pub(super) fn state(&self) -> Option<KeyState> {
        let is_shown =
            (self.viewer.sees_states && self.viewer.owns(self.key)) || self.is_described();
        is_shown.then(|| self.viewer.ctx.state.key_state(self.key))
    }

    pub(super) fn last_use(&self) -> Option<LastUse> {
        *self.last_use.get_or_init(|| {
            let last = (self.viewer.last_use)(self.key);
            if self.may(Operation::GetKeyLastUsage) {
                return Some(last.map_or(LastUse::Never, LastUse::Exact));
            }
            let hour = last.map_or(LastUse::Never, |used| LastUse::During(Hour::of(used.at)));
            self.viewer.reports(self.key).then_some(hour)
        })
    }

    /// Returns the last use, if the filter or the response has needed it.
    pub(super) fn decided_last_use(&self) -> Option<LastUse> {
        *self.last_use.get()?
    }

    pub(super) fn shown(&self) -> FoundKey {
        let (viewer, key, state) = (self.viewer, self.key, self.viewer.ctx.state);
        let mut shown = FoundKey {
            key_id: key.id.to_string(),
            key_arn: self.arn().to_owned(),
            account: key.account.to_string(),
            ..FoundKey::default()
        };
        let lists_aliases = viewer.lists_aliases && viewer.owns(key);
        if lists_aliases || viewer.reports(key) {
            shown.aliases = Some(self.aliases().map(|alias| alias.as_str().to_owned()).collect());
        }
        if let Some(key_state) = self.state() {
            shown.key_state = Some(key_state.name().into());
        }
        if self.is_described() {
            let multi_region = state.multi_region(&key.id);
            shown.description = Some(key.description.to_string());
            shown.key_spec = Some(key.key_type.spec.name().into());
            shown.key_usage = Some(key.key_type.usage.name().into());
            shown.origin = Some(key.key_type.origin.name().into());
            shown.key_manager =
                Some(if state.is_aws_managed(key) { "AWS" } else { "CUSTOMER" }.into());
            shown.multi_region = Some(multi_region.is_some_and(|row| row.replication.is_some()));
            shown.creation_date = date(key.created);
            if let Some(deletion) = key.deletion_date {
                shown.deletion_date = date(deletion);
            }
        }
        if self.has_tags() {
            shown.tags = Some(key.tags.clone());
        }
        match self.last_use() {
            Some(LastUse::Exact(used)) => {
                shown.last_used = date(used.at);
                shown.last_operation = Some(used.operation.name().into());
            }
            Some(LastUse::During(hour)) => {
                shown.last_used = date(hour.time());
                shown.last_used_is_hour = Some(true);
            }
            Some(LastUse::Never) | None => {}
        }
        let permissions = [
            (self.is_described(), "kms:DescribeKey"),
            (lists_aliases, "kms:ListAliases"),
            (self.has_tags(), "kms:ListResourceTags"),
            (self.last_use().is_some(), "kms:GetKeyLastUsage"),
        ];
        shown.hidden =
            permissions.iter().filter(|one| !one.0).map(|one| one.1.to_owned()).collect();
        shown
    }
}
