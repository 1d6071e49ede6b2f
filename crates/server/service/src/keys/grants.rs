//! The operations on grants.

use std::sync::Arc;

use keyward_api::{
    CreateGrantRequest, CreateGrantResponse, GrantConstraints, GrantListEntry, KeyName,
    ListGrantsRequest, ListGrantsResponse, ListRetirableGrantsRequest, ListRetirableGrantsResponse,
    Operation, Request, RetireGrantRequest, RetireGrantResponse, RevokeGrantRequest,
    RevokeGrantResponse, Value, date,
};
use keyward_model::limits::{ENCRYPTION_CONTEXT_BYTES_MAX, PAGE_GRANTS};
use keyward_model::{ErrorCode, KeyId, KeyType, KmsError, SERVICE_ARN_PREFIX, Timestamp};
use keyward_policy::{
    GrantConstraint, GrantOperations, GrantTerms, PrincipalName, eq_ignore_case, is_aws_service,
};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Frozen, Grant, GrantId, Key};

use super::Keys;
use super::context::CallContext;
use super::crypto::reject_dry_run;
use crate::access::authorize::principals;
use crate::digest::sha256;
use crate::resolve;

/// Maximum number of pairs in a constraint, and of characters in each value (AWS: 8 and 384).
const CONSTRAINT_MAX: (usize, usize) = (8, 384);

/// Returns a grant token. It only names its grant, and gives no permission: a grant is in force on
/// every node before CreateGrant returns. Markers of listings are tokens too.
pub(super) fn token(key: KeyId, id: &GrantId, nonce: [u8; 8]) -> String {
    let named = [&[u8::from(key.is_multi_region())][..], key.bytes(), id, &nonce].concat();
    hex::encode([&sha256(&named)[..7], &named].concat())
}

fn parse_token(token: &str) -> Result<(KeyId, GrantId), KmsError> {
    let mut bytes = [0; 64];
    let parsed = hex::decode_to_slice(token, &mut bytes).ok().and_then(|()| {
        let (checksum, named) = bytes.split_at(7);
        let key = KeyId::from_parts(named[0] == 1, *named[1..].first_chunk()?);
        sha256(named).starts_with(checksum).then_some((key, *named[17..].first_chunk()?))
    });
    parsed.ok_or_else(|| {
        KmsError::new(
            ErrorCode::InvalidGrantTokenException,
            "The grant token is invalid: use the one that CreateGrant returned.",
        )
    })
}

/// Rejects a request with an invalid grant token.
pub(crate) fn check_tokens(request: &Request) -> Result<(), KmsError> {
    let Some(Value::Texts(tokens)) = request.member("grantTokens") else { return Ok(()) };
    tokens.iter().try_for_each(|token| parse_token(token).map(drop))
}

fn parse_marker(marker: Option<&str>) -> Result<Option<(KeyId, GrantId)>, KmsError> {
    marker.map(parse_token).transpose().map_err(|_| resolve::invalid_marker())
}

fn parse_id(text: &str) -> Result<GrantId, KmsError> {
    hex::FromHex::from_hex(text).map_err(|_| {
        KmsError::new(
            ErrorCode::InvalidGrantIdException,
            format!("Invalid grant id '{text}': expected 64 hexadecimal digits."),
        )
    })
}

fn unknown_grant(id: GrantId) -> KmsError {
    KmsError::not_found(format!("Grant ID {} not found", hex::encode(id)))
}

pub(crate) fn operations(request: &CreateGrantRequest) -> GrantOperations {
    request
        .operations
        .iter()
        .filter_map(|name| GrantOperations::named(name))
        .fold(GrantOperations::default(), GrantOperations::union)
}

pub(crate) fn source_arn(request: &CreateGrantRequest) -> Option<&str> {
    request.constraints.as_ref()?.source_arn.as_deref()
}

/// Validates the constraint of a new grant on the encryption context.
pub(crate) fn constraint(
    request: &CreateGrantRequest,
) -> Result<Option<GrantConstraint>, KmsError> {
    let Some(GrantConstraints {
        encryption_context_subset: subset,
        encryption_context_equals: equals,
        source_arn,
    }) = &request.constraints
    else {
        return Ok(None);
    };
    let (path, pairs, constraint): (_, _, fn(_) -> _) = match (subset.is_empty(), equals.is_empty())
    {
        (false, true) => ("constraints.encryptionContextSubset", subset, GrantConstraint::Subset),
        (true, false) => ("constraints.encryptionContextEquals", equals, GrantConstraint::Equals),
        (true, true) if source_arn.is_some() => return Ok(None),
        // An empty EncryptionContextEquals must not turn into a grant without a constraint.
        _ => {
            return Err(KmsError::validation(
                "Value at 'constraints' must have pairs in either EncryptionContextEquals or \
             EncryptionContextSubset.",
            ));
        }
    };
    let (pairs_max, chars_max) = CONSTRAINT_MAX;
    let is_unique =
        |name: &String| pairs.keys().filter(|other| eq_ignore_case(name, other)).count() == 1;
    if pairs.len() > pairs_max
        || !pairs.iter().all(|(name, value)| value.chars().count() <= chars_max && is_unique(name))
        || resolve::context(pairs).is_err()
    {
        return Err(KmsError::validation(format!(
            "Value at '{path}' must have at most {pairs_max} pairs with different names, values of \
             at most {chars_max} characters, and at most {ENCRYPTION_CONTEXT_BYTES_MAX} bytes."
        )));
    }
    Ok(Some(constraint(pairs.clone())))
}

/// Returns whether keys of this type have the operation of a grant.
fn has_operation(key_type: KeyType, name: &str) -> bool {
    match Operation::named(name).unwrap_or(Operation::ReEncrypt) {
        Operation::GetPublicKey => key_type.spec.is_asymmetric(),
        _ if name.starts_with("GenerateDataKey") => key_type.is_symmetric_encryption(),
        operation => operation.usage().is_none_or(|usage| usage == key_type.usage),
    }
}

/// Parses a grantee or a retiring principal. Returns its ARN too.
fn principal_name(member: &str, text: &str) -> Result<(PrincipalName, String), KmsError> {
    match PrincipalName::parse_aws(text) {
        Some(name @ PrincipalName::Account(account)) => Ok((name, account.root_arn())),
        Some(name) => Ok((name, text.to_owned())),
        None => Err(invalid_principal(member, text)),
    }
}

fn invalid_principal(member: &str, text: &str) -> KmsError {
    let message = format!(
        "{member} '{text}' is not the ARN of an existing account, user, role or role session. For \
         a service, use {}.",
        service_member(member)
    );
    KmsError::new(ErrorCode::InvalidArnException, message)
}

/// Returns the member that can replace GranteePrincipal or RetiringPrincipal.
fn service_member(member: &str) -> String {
    member.replace("Principal", "ServicePrincipal")
}

/// A grantee or a retiring principal in a request.
#[derive(Clone, Copy)]
enum Party<'t> {
    /// An ARN, or the name of one of AWS's services.
    Principal(&'t str),
    Service(&'t str),
}

impl<'t> Party<'t> {
    /// Returns the value of `member` or of its replacement. A request must not have both.
    fn of(
        member: &str,
        principal: Option<&'t str>,
        service: Option<&'t str>,
    ) -> Result<Option<Self>, KmsError> {
        match (principal.filter(|text| !text.is_empty()), service) {
            (Some(_), Some(_)) => Err(Self::not_one(member)),
            (principal, service) => {
                Ok(principal.map(Self::Principal).or(service.map(Self::Service)))
            }
        }
    }

    fn required(
        member: &str,
        principal: &'t str,
        service: Option<&'t str>,
    ) -> Result<Self, KmsError> {
        Self::of(member, Some(principal), service)?.ok_or_else(|| Self::not_one(member))
    }

    fn not_one(member: &str) -> KmsError {
        KmsError::validation(format!(
            "Specify either {member} or {}, but not both.",
            service_member(member)
        ))
    }

    /// Returns the text in a grant. It shows which member has named a service.
    fn stored(self) -> String {
        match self {
            Self::Principal(text) => text.to_owned(),
            Self::Service(name) => format!("{SERVICE_ARN_PREFIX}{name}"),
        }
    }
}

impl<'a> CallContext<'a> {
    /// Returns the unique ids of a service in a new grant. One of AWS's need not be registered yet.
    fn grant_service(&self, member: &str, name: &str) -> Result<Vec<String>, KmsError> {
        let (service, homes) =
            (PrincipalName::Service(name.to_owned()), [self.requester.identity.home]);
        match principals::find(self.state, &service, &homes) {
            Some(entities) => Ok(entities.iter().map(|entity| entity.id.clone()).collect()),
            None if is_aws_service(name) => Ok(Vec::new()),
            None => Err(KmsError::new(
                ErrorCode::InvalidArnException,
                format!(
                    "{} '{name}' is not registered: ask an operator to run `keyward service register`.",
                    service_member(member)
                ),
            )),
        }
    }

    /// Returns the text and the unique ids of a principal in a new grant.
    fn grant_principal(
        &self,
        member: &str,
        party: Party<'_>,
    ) -> Result<(String, Vec<String>), KmsError> {
        let text = match party {
            Party::Principal(text) if !is_aws_service(text) => text,
            Party::Principal(name) | Party::Service(name) => {
                return Ok((party.stored(), self.grant_service(member, name)?));
            }
        };
        // Policies test the text. So an account must have only one spelling.
        let (name, arn) = principal_name(member, text)?;
        let entities = principals::find(self.state, &name, &[self.requester.identity.home])
            // Like a policy, a grant gives a later role with that name nothing.
            .or_else(|| {
                (matches!(name, PrincipalName::Arn(_)) && name.is_provided_by_aws()).then(Vec::new)
            })
            .filter(|_| arn == text);
        Ok((
            arn,
            entities
                .ok_or_else(|| invalid_principal(member, text))?
                .iter()
                .map(|entity| entity.id.clone())
                .collect(),
        ))
    }

    /// Returns the caller's name, if it is the service whose retirable grants the request asks for.
    /// That needs no permission, because a service has no IAM policies.
    pub(crate) fn retiring_service(&self, request: &ListRetirableGrantsRequest) -> Option<&'a str> {
        let named =
            request.retiring_service_principal.as_ref().unwrap_or(&request.retiring_principal);
        let service = self.requester.identity.service().filter(|name| name == named);
        service.filter(|_| self.requester.narrow_links().next().is_none())
    }

    pub(crate) fn grant_to_retire(
        &self,
        request: &RetireGrantRequest,
    ) -> Result<(&'a Arc<Key>, &'a Arc<Grant>), KmsError> {
        let (key, id) = match (&request.grant_token, &request.key_id, &request.grant_id) {
            (Some(token), None, None) => {
                parse_token(token).map(|(key, id)| (self.state.key(&key), id))?
            }
            (None, Some(text), Some(id)) => (
                self.resolver().find(&KeyName { text, member: "keyId", alias: false })?,
                parse_id(id)?,
            ),
            _ => {
                return Err(KmsError::validation(
                    "Specify either GrantToken, or both KeyId and GrantId.",
                ));
            }
        };
        key.and_then(|key| Some((key, self.state.grant(key.id, id)?)))
            .ok_or_else(|| unknown_grant(id))
    }

    /// Returns a page of grants, and the marker of the next page.
    fn grant_page(
        &self,
        mut grants: impl Iterator<Item = &'a Arc<Grant>>,
        limit: Option<i32>,
    ) -> (Vec<GrantListEntry>, Option<String>) {
        let page: Vec<_> = grants.by_ref().take(resolve::limit(limit, PAGE_GRANTS)).collect();
        let marker = grants.next().and(page.last()).map(|last| token(last.key, &last.id, [0; 8]));
        (page.into_iter().filter_map(|grant| self.grant_entry(grant)).collect(), marker)
    }

    fn grant_entry(&self, grant: &Grant) -> Option<GrantListEntry> {
        // As in AWS, a deleted user or role appears as its unique id.
        let shown = |arn: &String, ids: &[String]| {
            let exists = arn.starts_with("arn:aws:sts:")
                || principals::service_of(arn).is_some()
                || self.state.entities_at(arn).any(|entity| ids.contains(&entity.id));
            match arn.strip_prefix(SERVICE_ARN_PREFIX) {
                Some(service) => (None, Some(service.to_owned())),
                None => (Some(ids.first().filter(|_| !exists).unwrap_or(arn).clone()), None),
            }
        };
        let terms = &grant.terms;
        let (grantee, grantee_service_principal) = shown(&terms.grantee, &terms.grantee_ids);
        let (retiring_principal, retiring_service_principal) =
            grant.retiring.as_ref().map(|arn| shown(arn, &grant.retiring_ids)).unwrap_or_default();
        let mut constraints = GrantConstraints {
            source_arn: terms.source_arn.as_deref().map(str::to_owned),
            ..Default::default()
        };
        match terms.constraint.clone() {
            Some(GrantConstraint::Equals(pairs)) => constraints.encryption_context_equals = pairs,
            Some(GrantConstraint::Subset(pairs)) => constraints.encryption_context_subset = pairs,
            None => {}
        }
        Some(GrantListEntry {
            key_id: self.resolver().arn(self.state.key(&grant.key)?).as_str().to_owned(),
            grant_id: hex::encode(grant.id),
            name: Some(grant.name.clone()),
            creation_date: Some(date(grant.created)),
            grantee_principal: grantee.unwrap_or_default(),
            grantee_service_principal,
            retiring_principal,
            retiring_service_principal,
            issuing_account: grant.issuing_account.root_arn(),
            operations: terms.operations.names().map(str::to_owned).collect(),
            constraints: (constraints != GrantConstraints::default()).then_some(constraints),
        })
    }
}

/// Returns the bytes whose hash is the id of a grant with a name. They are the same in all versions,
/// so that a retry has the same id on every node.
fn named_grant(
    key: KeyId,
    name: &str,
    issuer: keyward_model::AccountId,
    terms: &GrantTerms,
    retiring: Option<&(String, Vec<String>)>,
) -> Vec<u8> {
    let principal = |bytes: Frozen, arn: &str, ids: &[String]| {
        bytes.text(arn).each(ids, |bytes, id| bytes.text(id))
    };
    let bytes = Frozen::default().key(key).text(name).number(issuer.number());
    let bytes = principal(bytes, &terms.grantee, &terms.grantee_ids)
        .each(retiring, |bytes, (arn, ids)| principal(bytes, arn, ids))
        .number(terms.operations.bits().into())
        .each(&terms.constraint, |bytes, constraint| {
            let (kind, pairs) = match constraint {
                GrantConstraint::Equals(pairs) => (0, pairs),
                GrantConstraint::Subset(pairs) => (1, pairs),
            };
            bytes.number(kind).each(pairs, |bytes, (name, value)| bytes.text(name).text(value))
        });
    terms.source_arn.iter().fold(bytes, |bytes, arn| bytes.text(arn)).into_bytes()
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn create_grant(
        &self,
        ctx: &CallContext<'_>,
        request: &CreateGrantRequest,
    ) -> Result<CreateGrantResponse, KmsError> {
        let key = &ctx.key()?.key;
        let (operations, constraint) = (operations(request), constraint(request)?);
        if request.operations.is_empty() {
            return Err(KmsError::validation("A grant needs at least one operation."));
        }
        if let Some(name) = operations.names().find(|name| !has_operation(key.key_type, name)) {
            let KeyType { spec, usage, .. } = key.key_type;
            return Err(KmsError::validation(format!(
                "Operation {name} is not valid for a key of spec {spec} and usage {usage}."
            )));
        }
        if constraint.is_some() && !key.key_type.is_symmetric_encryption() {
            return Err(KmsError::validation(
                "Only symmetric encryption keys have an encryption context: omit Constraints.",
            ));
        }
        let grantee = Party::required(
            "GranteePrincipal",
            &request.grantee_principal,
            request.grantee_service_principal.as_deref(),
        )?;
        let retiring = Party::of(
            "RetiringPrincipal",
            request.retiring_principal.as_deref(),
            request.retiring_service_principal.as_deref(),
        )?;
        let source_arn = source_arn(request).map(Box::from);
        if matches!(grantee, Party::Service(_)) && (source_arn.is_none() || retiring.is_none()) {
            return Err(KmsError::validation(
                "A grant for GranteeServicePrincipal needs the constraint SourceArn, and either \
                 RetiringPrincipal or RetiringServicePrincipal.",
            ));
        }
        let (grantee, grantee_ids) = ctx.grant_principal("GranteePrincipal", grantee)?;
        let retiring =
            retiring.map(|party| ctx.grant_principal("RetiringPrincipal", party)).transpose()?;
        reject_dry_run(request.dry_run)?;
        let (mut id, issuing_account) = (self.host.random(), ctx.requester.account());
        let mut terms = GrantTerms {
            label: "".into(),
            grantee,
            grantee_ids,
            operations,
            constraint,
            source_arn,
        };
        if let Some(name) = &request.name {
            id = sha256(&named_grant(key.id, name, issuing_account, &terms, retiring.as_ref()));
        }
        let (retiring, retiring_ids) = retiring.unzip();
        let grant_id = hex::encode(id);
        terms.label = format!("grant {grant_id}").into();
        let grant = Grant {
            key: key.id,
            id,
            name: request.name.clone().unwrap_or_default(),
            created: Timestamp(0),
            issuing_account,
            retiring,
            retiring_ids: retiring_ids.unwrap_or_default(),
            terms: Arc::new(terms),
        };
        let grant_token = token(key.id, &id, self.host.response_nonce());
        self.host.change(ctx.deadline, Command::CreateGrant(Box::new(grant))).await?;
        Ok(CreateGrantResponse { grant_token, grant_id })
    }

    pub(crate) async fn list_grants(
        &self,
        ctx: &CallContext<'_>,
        request: &ListGrantsRequest,
    ) -> Result<ListGrantsResponse, KmsError> {
        let after = parse_marker(request.marker.as_deref())?.map(|(_, id)| id);
        let id = request.grant_id.as_deref().map(parse_id).transpose()?;
        let grantee = Party::of(
            "GranteePrincipal",
            request.grantee_principal.as_deref(),
            request.grantee_service_principal.as_deref(),
        )?
        .map(Party::stored);
        let grants = ctx.state.grants_of(ctx.key()?.key.id, after).filter(|grant| {
            id.is_none_or(|id| grant.id == id)
                && grantee.as_ref().is_none_or(|arn| grant.terms.grantee == *arn)
        });
        let (grants, next_marker) = ctx.grant_page(grants, request.limit);
        Ok(ListGrantsResponse { grants, truncated: next_marker.is_some(), next_marker })
    }

    pub(crate) async fn list_retirable_grants(
        &self,
        ctx: &CallContext<'_>,
        request: &ListRetirableGrantsRequest,
    ) -> Result<ListRetirableGrantsResponse, KmsError> {
        let party = Party::required(
            "RetiringPrincipal",
            &request.retiring_principal,
            request.retiring_service_principal.as_deref(),
        )?;
        let (requester, service) = (&ctx.requester, ctx.retiring_service(request));
        let denied = |name, reason| Err(requester.denied(ctx.operation.action(), name, reason));
        let arn = match party {
            _ if service.is_some() => party.stored(),
            Party::Principal(text) if !is_aws_service(text) => {
                principal_name("RetiringPrincipal", text)?.1
            }
            Party::Principal(name) | Party::Service(name) => {
                return denied(name, "because only that service can list its grants");
            }
        };
        if service.is_none() && resolve::account_in(&arn) != Some(requester.account()) {
            return denied(&arn, "because that principal belongs to another account");
        }
        // Another Region's service can have the same name.
        let sees_all =
            service.is_none() || principals::is_bound_by_name(ctx.state, requester.identity.entity);
        let reach = requester.key_reach();
        let grants = ctx
            .state
            .retirable_grants(&arn, parse_marker(request.marker.as_deref())?)
            .filter(|grant| {
                reach.includes(ctx.state, &grant.key)
                    && (sees_all
                        || grant.retiring_ids.iter().any(|id| id == requester.identity.id()))
            });
        let (grants, next_marker) = ctx.grant_page(grants, request.limit);
        Ok(ListRetirableGrantsResponse { grants, truncated: next_marker.is_some(), next_marker })
    }

    pub(crate) async fn retire_grant(
        &self,
        ctx: &CallContext<'_>,
        request: &RetireGrantRequest,
    ) -> Result<RetireGrantResponse, KmsError> {
        let (_, grant) = ctx.grant_to_retire(request)?;
        reject_dry_run(request.dry_run)?;
        self.host
            .change(ctx.deadline, Command::DeleteGrant { key: grant.key, id: grant.id })
            .await?;
        Ok(RetireGrantResponse {})
    }

    pub(crate) async fn revoke_grant(
        &self,
        ctx: &CallContext<'_>,
        request: &RevokeGrantRequest,
    ) -> Result<RevokeGrantResponse, KmsError> {
        let (key, id) = (ctx.key()?.key.id, parse_id(&request.grant_id)?);
        if request.dry_run && ctx.state.grant(key, id).is_none() {
            return Err(unknown_grant(id));
        }
        reject_dry_run(request.dry_run)?;
        // Even if this node lacks the grant: the error must mean that no node has it.
        self.host.change(ctx.deadline, Command::DeleteGrant { key, id }).await?;
        Ok(RevokeGrantResponse {})
    }
}

/// Returns the key and the grant that a RetireGrant request names by a token.
pub(crate) fn named_by_token(request: &Request) -> Option<(KeyId, GrantId)> {
    let Request::RetireGrant(request) = request else { return None };
    parse_token(request.grant_token.as_ref()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_grant_has_the_bytes_of_version_0_1_0() {
        let terms = GrantTerms {
            label: "".into(),
            grantee: "to".to_owned(),
            grantee_ids: vec!["a".to_owned(), "b".to_owned()],
            operations: GrantOperations::named("RetireGrant").unwrap(),
            constraint: Some(GrantConstraint::Subset([("k".into(), "v".into())].into())),
            source_arn: None,
        };
        let retiring = ("by".to_owned(), vec!["c".to_owned()]);
        let (key, account) = (KeyId::from_parts(false, [7; 16]), "000000000300".parse().unwrap());
        let expected: [&[u8]; 5] = [
            &[0],
            &[7; 16],
            b"\x01n\xac\x02\x02to\x02\x01a\x01b\x01\x02by\x01\x01c",
            b"\x80\x80\x10",
            b"\x01\x01\x01\x01k\x01v",
        ];
        assert_eq!(named_grant(key, "n", account, &terms, Some(&retiring)), expected.concat());
    }

    #[test]
    fn fuzz_grant_tokens() {
        let named = (KeyId::from_random([1; 16]), parse_id(&"2a".repeat(32)).unwrap());
        crate::fuzz::fuzz(&[token(named.0, &named.1, [3; 8])], |bytes| {
            parse_token(&String::from_utf8_lossy(bytes))
                .map(|found| assert_eq!(found, named))
                .is_ok()
        });
    }
}
