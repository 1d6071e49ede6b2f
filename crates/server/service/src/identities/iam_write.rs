//! The actions of IAM that change something. Each is one Raft command, which checks limits and
//! references.

use keyward_api::ActionResponse;
use keyward_api::actions::Write;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{AccessKeyMetadata, Done, NewAccessKey, OneVersion, SecretText};
use keyward_env::sabotage::{Bug, on};
use keyward_model::ground::PolicyName;
use keyward_model::{EntityKind, ErrorCode, KmsError};
use keyward_policy::PolicyKind;
use keyward_raft::NodeEnv;
use keyward_state::{
    BREAK_GLASS_ROLE, BoundPolicy, Command, Document, Entity, EntityChange, ProviderChange, Reply,
    Subject,
};

use super::Identities;
use super::context::{ActionContext, date};
use super::iam_read::version;
use super::oidc_providers::client_id;
use crate::access::ancestry::break_glass_of;
use crate::access::authorize::principals::bind;
use crate::host::invocation::call_id;
use crate::resolve::principal_arn;

fn check_not_reserved(entity: &Entity) -> Result<(), KmsError> {
    if entity.kind == EntityKind::Role && entity.name().eq_ignore_ascii_case(BREAK_GLASS_ROLE) {
        return Err(KmsError::access_denied(format!(
            "the role {BREAK_GLASS_ROLE} is reserved: use `keyward break-glass`"
        )));
    }
    Ok(())
}

impl ActionContext<'_> {
    /// Rejects an entity that this Region cannot change.
    fn check_changeable(&self, entity: &Entity) -> Result<(), KmsError> {
        if entity.home == self.state.region_id() {
            return check_not_reserved(entity);
        }
        let arn = &entity.arn;
        Err(KmsError::access_denied(
            match self.state.peer_regions().find(|peer| peer.region_id == entity.home) {
                Some(home) => format!("{arn} belongs to Region {}: change it there", home.region),
                None => {
                    format!("{arn} is built in, and cannot be changed: create a policy of your own")
                }
            },
        ))
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Validates the new policy in a parameter. Explanations call it `name`.
    pub(super) async fn policy_in(
        &self,
        ctx: &ActionContext<'_>,
        parameter: impl p::Parameter<p::Single>,
        kind: PolicyKind,
        name: &str,
    ) -> Result<Document, KmsError> {
        let source = (kind, name, ctx.request.text(parameter));
        let document = self
            .host
            .costly_decisions
            .parse(self.host.env(), ctx.requester.payer(), source)
            .await?;
        let is_managed = ctx.request.action.name().starts_with("CreatePolicy");
        document.check_new(is_managed, ctx.state.version()).map(|()| document)
    }

    async fn identity_policy(
        &self,
        ctx: &ActionContext<'_>,
        name: &str,
    ) -> Result<Document, KmsError> {
        self.policy_in(ctx, p::PolicyDocument, PolicyKind::Identity, name).await
    }

    async fn trust_policy(
        &self,
        ctx: &ActionContext<'_>,
        role: &Entity,
        parameter: impl p::Parameter<p::Single>,
    ) -> Result<BoundPolicy, KmsError> {
        let name = PolicyName::Trust { role: role.name() }.to_string();
        let document = self.policy_in(ctx, parameter, PolicyKind::Trust, &name).await?;
        match document.policy().open_shared_issuer() {
            Some(reason) => Err(KmsError::malformed_policy(reason)),
            None => bind(ctx.state, document, &[]),
        }
    }

    pub(crate) async fn create_entity(
        &self,
        ctx: &ActionContext<'_>,
        kind: EntityKind,
    ) -> Result<ActionResponse, KmsError> {
        let (request, arn) = (ctx.request, ctx.resource());
        let mut entity = match kind {
            EntityKind::OidcProvider => ctx.new_provider()?,
            _ => Entity::new(kind, ctx.account, arn.clone()),
        };
        check_not_reserved(&entity)?;
        entity.tags = ctx.tags.clone();
        entity.description = request.text(p::Description).to_owned();
        entity.boundary = request.get(p::PermissionsBoundary).map(str::to_owned);
        entity.session_seconds_max =
            request.number(p::MaxSessionDuration).unwrap_or(entity.session_seconds_max);
        match kind {
            EntityKind::Role => {
                let trust = self.trust_policy(ctx, &entity, p::AssumeRolePolicyDocument).await?;
                entity.trust = Some(trust);
            }
            EntityKind::Policy => entity.add_version(
                self.identity_policy(ctx, &PolicyName::Managed(entity.name()).to_string()).await?,
                ctx.requester.now,
                true,
            ),
            _ => {}
        }
        self.host.change(ctx.deadline, Command::CreateEntity(Box::new(entity))).await?;
        self.describe_changed(ctx, &arn).await
    }

    async fn describe_changed(
        &self,
        ctx: &ActionContext<'_>,
        arn: &str,
    ) -> Result<ActionResponse, KmsError> {
        let state = self.host.state_after_change(ctx.deadline).await?;
        // Another attempt of the call may have responded already, and its caller has gone on.
        let receipt = call_id().and_then(|id| state.receipt(&id, ctx.requester.now));
        if let Some(Subject::Entity(entity)) = receipt.map(|receipt| &receipt.subject) {
            return Ok(ctx.describe(entity));
        }
        let entity = state.entity(&state.region_id(), arn);
        Ok(ctx.describe(
            entity.ok_or_else(|| KmsError::not_found(format!("{arn} was deleted meanwhile.")))?,
        ))
    }

    pub(crate) async fn write_entity(
        &self,
        ctx: &ActionContext<'_>,
        write: Write,
    ) -> Result<ActionResponse, KmsError> {
        let (request, mut entity) = (ctx.request, ctx.target()?);

        let is_default = request.flag(p::SetAsDefault);
        let change = match write {
            Write::Create => unreachable!("a new entity has no target"),
            Write::CreateAccessKey => return self.create_user_access_key(ctx, entity).await,
            // Every Region may disable or delete an access key.
            Write::UpdateAccessKey | Write::DeleteAccessKey => {
                let id = ctx.access_key(entity)?.id.clone();
                let command = match request.get(p::Status) {
                    Some("Expired") => {
                        let message =
                            "Access keys do not expire: set the status Active or Inactive.";
                        return Err(KmsError::new(ErrorCode::KMSInvalidStateException, message));
                    }
                    Some(status) => Command::SetAccessKeyActive { id, active: status == "Active" },
                    None => Command::DeleteAccessKey { id },
                };
                return self.host.change(ctx.deadline, command).await.map(|_| Done {}.into());
            }
            Write::Update => EntityChange::Update {
                description: request.get(p::Description).map(str::to_owned),
                session_seconds_max: request.number(p::MaxSessionDuration),
            },
            Write::Delete => EntityChange::Delete,
            Write::Tag => EntityChange::Tag(ctx.tags.clone()),
            Write::Untag => {
                EntityChange::Untag(request.list(p::TagKeys).map(str::to_owned).collect())
            }
            Write::PutInline => {
                let name = PolicyName::Inline {
                    name: request.text(p::PolicyName),
                    kind: entity.kind.name(),
                    holder: entity.name(),
                }
                .to_string();
                EntityChange::PutInline(
                    request.text(p::PolicyName).to_owned(),
                    self.identity_policy(ctx, &name).await?,
                )
            }
            Write::DeleteInline => {
                EntityChange::DeleteInline(request.text(p::PolicyName).to_owned())
            }
            Write::Attach => EntityChange::Attach(request.text(p::PolicyArn).to_owned()),
            Write::Detach => EntityChange::Detach(request.text(p::PolicyArn).to_owned()),
            Write::SetBoundary => {
                EntityChange::SetBoundary(request.get(p::PermissionsBoundary).map(str::to_owned))
            }
            Write::SetTrust => {
                EntityChange::SetTrust(self.trust_policy(ctx, entity, p::PolicyDocument).await?)
            }
            // Group membership is stored in the user's row.
            Write::AddUser | Write::RemoveUser => {
                let (group, name) = (entity.arn.clone(), request.text(p::UserName));
                let user = ctx.state.entity_named(EntityKind::User, ctx.account, name);
                entity = user.ok_or_else(|| {
                    KmsError::not_found(format!("The user with name {name} cannot be found."))
                })?;
                if write == Write::AddUser {
                    EntityChange::JoinGroup(group)
                } else {
                    EntityChange::LeaveGroup(group)
                }
            }
            Write::AddVersion => EntityChange::AddVersion {
                document: self
                    .identity_policy(ctx, &PolicyName::Managed(entity.name()).to_string())
                    .await?,
                is_default,
            },
            Write::SetDefaultVersion => EntityChange::SetDefaultVersion(ctx.version_number()),
            Write::DeleteVersion => EntityChange::DeleteVersion(ctx.version_number()),
            Write::AddClientId => {
                let id = client_id(request.text(p::ClientID))?;
                EntityChange::Provider(ProviderChange::AddClientId(id))
            }
            Write::RemoveClientId => EntityChange::Provider(ProviderChange::RemoveClientId(
                request.text(p::ClientID).to_owned(),
            )),
            Write::SetThumbprints => {
                EntityChange::Provider(ProviderChange::SetThumbprints(ctx.thumbprints()?))
            }
            Write::SetProviderKeys => EntityChange::Provider(ctx.new_provider_keys()?),
        };
        ctx.check_changeable(entity)?;
        let command =
            Command::ChangeEntity { arn: entity.arn.clone(), id: entity.id.clone(), change };
        match self.host.change(ctx.deadline, command).await? {
            Reply::PolicyVersion(number, created) if write == Write::AddVersion => {
                Ok(OneVersion { policy_version: version(number, is_default, created) }.into())
            }
            _ if write == Write::SetProviderKeys => Ok(ctx.updated_provider_keys().into()),
            _ if request.action.name() == "UpdateRoleDescription" => {
                self.describe_changed(ctx, &entity.arn).await
            }
            _ => Ok(Done {}.into()),
        }
    }

    async fn create_user_access_key(
        &self,
        ctx: &ActionContext<'_>,
        user: &Entity,
    ) -> Result<ActionResponse, KmsError> {
        ctx.check_changeable(user)?;
        let (id, secret, sealed) = self.generate_access_key(ctx.state, "AKIA").await?;
        let ends_with = break_glass_of(ctx.state, &ctx.requester.identity)
            .filter(|_| !on(Bug::BreakGlassKeyOutlivesClose));
        let command = Command::CreateAccessKey {
            ends_with: ends_with.cloned(),
            id: id.clone(),
            principal: principal_arn(&user.arn)?,
            secret: sealed,
            // Other Regions would not learn that break-glass has ended.
            replicated: ends_with.is_none(),
            obtained_by: crate::access::holders::holders_of(ctx.state, ctx.caller),
        };
        self.host.change(ctx.deadline, command).await?;
        // Without that state, the caller must still get the secret.
        let state = self.host.state_after_change(ctx.deadline).await.ok();
        let created = state.and_then(|state| Some(state.access_key(&id)?.created));
        let created = created.unwrap_or(ctx.requester.now);
        Ok(access_key_response(user, &id, &secret, created))
    }
}

/// Returns the response of CreateAccessKey.
pub(super) fn access_key_response(
    user: &Entity,
    id: &str,
    secret: &str,
    created: keyward_model::Timestamp,
) -> ActionResponse {
    let access_key = AccessKeyMetadata {
        user_name: user.name().to_owned(),
        access_key_id: id.to_owned(),
        secret_access_key: Some(SecretText(secret.to_owned())),
        status: "Active".to_owned(),
        create_date: date(created),
    };
    NewAccessKey { access_key }.into()
}
