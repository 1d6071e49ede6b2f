//! The policies that an approver compares: the one that a request brings, and the one that it replaces.

use keyward_api::actions::{Action, Handler, Write};
use keyward_api::request_review::Place;
use keyward_model::{EntityKind, RegionVersion};

use super::asked::Asked;
use super::built_in::BUILT_IN_PREFIX;
use super::document::Document;
use super::entity::Entity;
use crate::identities::IdentitiesPart;

/// What a request does to one policy.
pub struct PolicyChange<'a> {
    /// Where the present and the new policy are used.
    pub place: Place,
    /// The entity that the request changes. `None` if it does not exist.
    pub target: Option<&'a Entity>,
    /// `None` if the request adds a policy.
    pub present: Option<&'a str>,
    /// `None` if the request removes one. Nothing has validated this text yet.
    pub new: Option<&'a str>,
}

impl<'a> PolicyChange<'a> {
    /// Returns the change of a policy that belongs to no existing entity.
    #[must_use]
    pub const fn adding(place: Place, new: Option<&'a str>) -> Self {
        Self { place, target: None, present: None, new }
    }

    /// Returns whether both changes have the same policy texts. Compares pointers first, since two
    /// states share most texts.
    pub(crate) fn has_texts_of(&self, other: &Self) -> bool {
        let pairs = [(self.present, other.present), (self.new, other.new)];
        pairs.into_iter().all(|(a, b)| a.zip(b).is_some_and(|(a, b)| std::ptr::eq(a, b)) || a == b)
    }
}

impl IdentitiesPart {
    /// Returns an entity of the request's account, or a built-in one.
    fn entity_of_account(&self, asked: &Asked<'_>, arn: Option<&str>) -> Option<&Entity> {
        let found = self.entity(&self.region_id(), arn?).map(|it| &**it);
        found.filter(|it| it.account == asked.account || it.arn.starts_with(BUILT_IN_PREFIX))
    }

    /// Returns the entity of a kind that an action of IAM names.
    pub(crate) fn named_entity(&self, asked: &Asked<'_>, kind: EntityKind) -> Option<&Entity> {
        let named =
            |name| Some(&**self.entity_named(kind, asked.account, asked.parameter(name)?)?);
        match kind {
            EntityKind::Policy => self.entity_of_account(asked, asked.parameter("policyArn")),
            EntityKind::OidcProvider => {
                self.entity_of_account(asked, asked.parameter("openIDConnectProviderArn"))
            }
            EntityKind::User | EntityKind::Service => named("userName"),
            EntityKind::Group => named("groupName"),
            EntityKind::Role => named("roleName"),
        }
    }

    /// Returns the policies that an action of IAM changes, or that begin or cease to apply to somebody.
    #[must_use]
    pub fn policy_changes<'a>(&'a self, request: &Asked<'a>) -> Vec<PolicyChange<'a>> {
        let Some(Handler::Write(kind, write)) =
            Action::named(request.operation).map(|it| it.handler)
        else {
            return Vec::new();
        };
        let given = |name| request.parameter(name);
        let text_of =
            |arn: Option<&str>| Some(self.entity_of_account(request, arn)?.document()?.text());
        let target = self.named_entity(request, kind);
        let (document, boundary) = (given("policyDocument"), given("permissionsBoundary"));
        let inline = || target?.inline.get(given("policyName")?).map(Document::text);
        let version = || {
            let number = given("versionId")?.strip_prefix('v')?.parse().ok()?;
            Some(target?.versions.get(&number)?.document.text())
        };
        let one = |place, present, new| vec![PolicyChange { place, target, present, new }];
        match write {
            Write::Create => [
                document.map(|text| PolicyChange::adding(Place::Identity, Some(text))),
                given("assumeRolePolicyDocument")
                    .map(|text| PolicyChange::adding(Place::Trust, Some(text))),
                boundary.map(|_| PolicyChange::adding(Place::Boundary, text_of(boundary))),
            ]
            .into_iter()
            .flatten()
            .collect(),
            Write::SetTrust => one(
                Place::Trust,
                target.and_then(|role| Some(role.trust.as_ref()?.document.text())),
                document,
            ),
            Write::PutInline | Write::DeleteInline => one(Place::Identity, inline(), document),
            Write::AddVersion
                if given("setAsDefault") != Some("true")
                    && self.version() >= RegionVersion::VOID_REQUESTS =>
            {
                Vec::new()
            }
            Write::AddVersion | Write::Detach => {
                one(Place::Identity, text_of(given("policyArn")), document)
            }
            Write::SetDefaultVersion => {
                one(Place::Identity, text_of(given("policyArn")), version())
            }
            Write::Attach => one(Place::Identity, None, text_of(given("policyArn"))),
            Write::SetBoundary => one(
                Place::Boundary,
                text_of(target.and_then(|it| it.boundary.as_deref())),
                text_of(boundary),
            ),
            Write::AddUser | Write::RemoveUser => {
                let inline =
                    target.iter().flat_map(|group| group.inline.values()).map(Document::text);
                let attached = target
                    .iter()
                    .flat_map(|group| &group.attached)
                    .filter_map(|arn| text_of(Some(arn)));
                let (target, joins) =
                    (self.named_entity(request, EntityKind::User), write == Write::AddUser);
                let change = |text| PolicyChange {
                    place: Place::Identity,
                    target,
                    present: (!joins).then_some(text),
                    new: joins.then_some(text),
                };
                inline.chain(attached).map(change).collect()
            }
            Write::Update
            | Write::Delete
            | Write::Tag
            | Write::Untag
            | Write::DeleteVersion
            | Write::CreateAccessKey
            | Write::UpdateAccessKey
            | Write::DeleteAccessKey
            | Write::AddClientId
            | Write::RemoveClientId
            | Write::SetThumbprints
            | Write::SetProviderKeys => Vec::new(),
        }
    }
}
