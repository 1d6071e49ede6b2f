//! The effects of IAM, of Keyward's own actions, and of operators' calls on principals.

use keyward_api::actions::{Action, Handler, Write};
use keyward_model::{EntityKind, PrincipalArn};

use super::{Asked, Effect, list};
use crate::identities::entity::Entity;
use crate::state::State;

const NOTHING: Option<&str> = None;

fn trust_of(role: &Entity) -> Effect<'_> {
    Effect::kept("trust policy", role.trust.as_ref().map(|it| it.document.text()))
}

/// The names of IAM's tags ignore case.
fn tag_of<'a>(entity: &'a Entity, name: &str) -> Option<&'a String> {
    let mut all = entity.tags.iter();
    entity
        .tags
        .get(name)
        .or_else(|| all.find(|it| it.0.to_lowercase() == name.to_lowercase()).map(|it| it.1))
}

/// Returns the effect on whether a list has an item.
fn membership<'a>(what: String, is_in: bool, joins: bool) -> Effect<'a> {
    let text = |is_in| Some(if is_in { "yes" } else { "no" });
    Effect::new(what, text(is_in), text(joins))
}

/// Returns the policies that decide what a user or a role may do, which whoever gets to act as it gains.
fn policies_of<'a>(state: &'a State, entity: &'a Entity) -> Vec<Effect<'a>> {
    let groups = entity.groups.iter().filter_map(|arn| state.entity(&entity.home, arn));
    let of_one = |one: &'a Entity| {
        let inline = one.inline.iter().map(|(name, policy)| (name, Some(policy)));
        let managed = one.attached.iter().chain(&one.boundary);
        inline.chain(
            managed.map(|arn| (arn, state.entity(&one.home, arn).and_then(|it| it.document()))),
        )
    };
    let all = std::iter::once(entity).chain(groups.map(|it| &**it)).flat_map(of_one);
    all.map(|(name, it)| Effect::kept(format!("policy {name}"), it.map(|it| it.text()))).collect()
}

impl State {
    /// Returns whom a change of a group or a managed policy concerns, each role with its trust policy.
    pub(crate) fn concerned_by(&self, asked: &Asked<'_>) -> Vec<(PrincipalArn, Option<&str>)> {
        let entity = match Action::named(asked.operation).map(|it| it.handler) {
            Some(Handler::Write(
                _,
                Write::AddUser | Write::RemoveUser | Write::Tag | Write::Untag,
            )) => None,
            Some(Handler::Write(kind @ (EntityKind::Group | EntityKind::Policy), _)) => {
                self.named_entity(asked, kind)
            }
            _ => None,
        };
        let with_trust = |entity: &Entity, arn: PrincipalArn| {
            let trust = self.entity(&entity.home, arn.as_str()).and_then(|it| it.trust.as_ref());
            (arn, trust.map(|it| it.document.text()))
        };
        let all =
            entity.map(|it| self.dependents_of(it).into_iter().map(move |arn| with_trust(it, arn)));
        all.into_iter().flatten().collect()
    }

    pub(super) fn effects_in_iam<'a>(
        &'a self,
        asked: &Asked<'a>,
        kind: EntityKind,
        write: Write,
    ) -> Vec<Effect<'a>> {
        if matches!(write, Write::CreateAccessKey | Write::UpdateAccessKey | Write::DeleteAccessKey)
        {
            return credential(self, asked);
        }
        let given = |name| asked.parameter(name);
        let name = format!("{kind:?}").to_lowercase();
        let Some(target) = self.named_entity(asked, kind) else {
            let names =
                ["path", "userName", "groupName", "roleName", "policyName", "url", "clientIDList"];
            return vec![Effect::new(
                name,
                NOTHING,
                asked.terms(&names).filter(|_| write == Write::Create),
            )];
        };
        // The id tells an entity from a later one of its name.
        let whole = Some(format!("{} ({})", target.arn, target.id));
        let mut all =
            vec![Effect::new(name, whole.clone(), whole.filter(|_| write != Write::Delete))];
        let provider = target.provider.as_deref();
        let version = |number| Some(format!("v{number}"));
        match write {
            Write::Update => {
                let seconds = target.session_seconds_max.to_string();
                all.extend(
                    given("description").map(|new| {
                        Effect::new("description", Some(&target.description), Some(new))
                    }),
                );
                all.extend(
                    given("maxSessionDuration")
                        .map(|new| Effect::new("longest session", Some(seconds), Some(new))),
                );
            }
            Write::Tag => {
                let texts = asked.parameters.iter().filter_map(|(name, key)| {
                    Some((key.as_str(), given_value(asked, name.strip_suffix(".Key")?)))
                });
                all.extend(
                    texts.map(|(key, new)| {
                        Effect::new(format!("tag {key}"), tag_of(target, key), new)
                    }),
                );
            }
            Write::Untag => {
                let keys = asked.items("tagKeys");
                all.extend(
                    keys.map(|key| Effect::new(format!("tag {key}"), tag_of(target, key), NOTHING)),
                );
            }
            Write::Attach | Write::Detach => {
                let arn = given("policyArn").unwrap_or_default();
                all.push(membership(
                    format!("has {arn}"),
                    target.attached.contains(arn),
                    write == Write::Attach,
                ));
            }
            Write::SetBoundary => {
                all.push(Effect::new(
                    "permissions boundary",
                    target.boundary.as_ref(),
                    given("permissionsBoundary"),
                ));
            }
            Write::AddUser | Write::RemoveUser => {
                let is_in = self
                    .named_entity(asked, EntityKind::User)
                    .is_some_and(|it| it.groups.contains(&target.arn));
                let what = format!("has the user {}", given("userName").unwrap_or_default());
                all.push(membership(what, is_in, write == Write::AddUser));
            }
            Write::AddVersion if given("setAsDefault") == Some("true") => {
                all.push(Effect::new(
                    "default version",
                    version(target.default_version),
                    Some("the new one"),
                ));
            }
            Write::AddVersion => {
                let what = "further version, which is not the default and changes no access";
                all.push(Effect::new(what, NOTHING, given("policyDocument")));
            }
            Write::SetDefaultVersion => {
                all.push(Effect::new(
                    "default version",
                    version(target.default_version),
                    given("versionId"),
                ));
            }
            Write::DeleteVersion => {
                let id = given("versionId").unwrap_or_default();
                let found =
                    id.strip_prefix('v').and_then(|it| target.versions.get(&it.parse().ok()?));
                all.push(Effect::new(
                    format!("version {id}"),
                    found.map(|it| it.document.text()),
                    NOTHING,
                ));
            }
            Write::AddClientId | Write::RemoveClientId => {
                let id = given("clientID").unwrap_or_default();
                let is_in = provider.is_some_and(|it| it.client_ids.contains_key(id));
                all.push(membership(
                    format!("accepts the audience {id}"),
                    is_in,
                    write == Write::AddClientId,
                ));
            }
            Write::SetThumbprints => {
                let before = provider.and_then(|it| list(&it.thumbprints));
                all.push(Effect::new("thumbprints", before, list(asked.items("thumbprintList"))));
            }
            Write::SetProviderKeys => {
                all.push(Effect::new(
                    "CA certificates",
                    provider.and_then(|it| it.ca.as_ref()),
                    given("caCertificates"),
                ));
                all.push(Effect::new(
                    "key set",
                    provider.and_then(|it| it.keys.as_ref()),
                    given("keySet"),
                ));
            }
            Write::SetTrust => all.extend(policies_of(self, target)),
            // The entity itself, or a policy, is all that these change.
            Write::Create
            | Write::Delete
            | Write::PutInline
            | Write::DeleteInline
            | Write::CreateAccessKey
            | Write::UpdateAccessKey
            | Write::DeleteAccessKey => {}
        }
        // Whoever can assume a role gets what the role gains.
        if matches!(
            write,
            Write::PutInline
                | Write::DeleteInline
                | Write::Attach
                | Write::Detach
                | Write::SetBoundary
        ) {
            all.extend(target.trust.is_some().then(|| trust_of(target)));
        }
        all
    }

    /// Returns the effects of an action. Actions that are not handled here change nothing that the
    /// two-person rule can guard.
    pub(super) fn effects_of_action<'a>(
        &'a self,
        asked: &Asked<'a>,
        handler: Handler,
    ) -> Vec<Effect<'a>> {
        let named = |name| self.entities_at(asked.parameter(name)?).next();
        match handler {
            Handler::AssumeRole => {
                let mut all = vec![Effect::new("session", NOTHING, asked.parameter("roleArn"))];
                let Some(role) = named("roleArn") else { return all };
                all.push(trust_of(role));
                all.extend(policies_of(self, role));
                all
            }
            Handler::SetApprovalRule => {
                let rule = self.approval_rule().as_deref();
                let approvers = rule.and_then(|it| list(it.approvers.iter().map(|one| &one.arn)));
                vec![
                    Effect::new(
                        "guarded operations",
                        rule.and_then(|it| list(&it.operations)),
                        list(asked.items("operations")),
                    ),
                    Effect::new("approvers", approvers, list(asked.items("approvers"))),
                    Effect::new(
                        "seconds for which a request is valid",
                        rule.map(|it| it.valid_seconds.to_string()),
                        asked
                            .items("operations")
                            .next()
                            .map(|_| asked.parameter("validSeconds").unwrap_or("the default")),
                    ),
                ]
            }
            Handler::SealBreakGlass => {
                let seal =
                    self.break_glass().get(&asked.account).map(|seal| match seal.keepers() {
                        Some(keepers) => {
                            let names = list(keepers.principals.iter().map(|one| &one.arn));
                            format!("{} of {}", keepers.threshold, names.unwrap_or_default())
                        }
                        None => "those with enough shares".to_owned(),
                    });
                let after = asked
                    .terms(&["threshold", "keepers"])
                    .unwrap_or("those with new shares".to_owned());
                vec![Effect::new("who opens break-glass", seal, Some(after))]
            }
            Handler::SetServiceScope => {
                let before = named("principal").map(|service| match &service.service_scope {
                    Some(scope) => {
                        let context =
                            scope.context_name.iter().map(|name| format!("contextName {name}"));
                        let named = list(scope.operations.iter().cloned().chain(context));
                        named.unwrap_or("the default operations".to_owned())
                    }
                    None => "unrestricted".to_owned(),
                });
                vec![Effect::new(
                    "scope",
                    before,
                    asked.terms(&["operations", "contextName", "unrestricted"]),
                )]
            }
            _ => Vec::new(),
        }
    }
}

fn given_value<'a>(asked: &Asked<'a>, item: &str) -> Option<&'a str> {
    asked.parameter(&format!("{item}.Value"))
}

fn standing(state: &State, asked: &Asked<'_>) -> Option<&'static str> {
    let principal = state.principal(&asked.parameter("arn")?.parse::<PrincipalArn>().ok()?)?;
    Some(match (principal.kinds.operator, principal.is_disabled()) {
        (true, false) => "an enabled operator",
        (true, true) => "a disabled operator",
        (false, false) => "enabled",
        (false, true) => "disabled",
    })
}

fn power_of<'a>(state: &'a State, arn: Option<&str>) -> Vec<Effect<'a>> {
    let entity = arn.and_then(|arn| state.entity(&state.region_id(), arn));
    entity.map(|it| policies_of(state, it)).unwrap_or_default()
}

pub(super) fn principal<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let after = match asked.operation {
        "DisablePrincipal" => "disabled".to_owned(),
        _ => list(["enabled"].into_iter().chain(asked.items("kinds"))).unwrap_or_default(),
    };
    let arn = asked.parameter("arn").unwrap_or("principal");
    let mut all = vec![Effect::new(arn, standing(state, asked), Some(after))];
    all.extend(power_of(state, (asked.operation != "DisablePrincipal").then_some(arn)));
    all
}

pub(super) fn credential<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    if let Some(id) = asked.parameter("accessKeyId") {
        let key = state
            .access_key(id)
            .filter(|it| asked.is_of_operator || it.principal.account() == asked.account);
        let before = key.map(|it| {
            format!("{}, of {}", if it.active { "Active" } else { "Inactive" }, it.principal)
        });
        let status = asked.parameter("status");
        let mut all = vec![Effect::new(format!("access key {id}"), before, status)];
        let enabled = key.filter(|_| status == Some("Active"));
        all.extend(power_of(state, enabled.map(|it| it.principal.as_str())));
        return all;
    }
    let holder = asked.parameter("arn").or(asked.parameter("userName")).unwrap_or("the requester");
    let mut all = Vec::from_iter(standing(state, asked).map(|it| Effect::kept(holder, Some(it))));
    all.push(match asked.parameter("serialNumber") {
        Some(serial) => {
            let principal = holder.parse().ok().and_then(|arn| state.principal(&arn));
            let found = principal
                .zip(hex::decode(serial).ok())
                .and_then(|(it, serial)| it.certificates.get(&serial));
            let before = found.map(|it| if it.revoked { "revoked" } else { "not revoked" });
            Effect::new(format!("certificate {serial}"), before, Some("revoked"))
        }
        None => Effect::new(format!("credential of {holder}"), NOTHING, Some("a further one")),
    });
    let holder = match (asked.parameter("arn"), asked.parameter("userName")) {
        (None, Some(_)) => state.named_entity(asked, EntityKind::User).map(|it| it.arn.as_str()),
        (arn, _) => arn.or(asked.requester),
    };
    all.extend(power_of(state, holder.filter(|_| asked.parameter("serialNumber").is_none())));
    all
}
