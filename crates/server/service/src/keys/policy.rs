//! Key policies.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::{
    GetKeyPolicyRequest, GetKeyPolicyResponse, ListKeyPoliciesRequest, ListKeyPoliciesResponse,
    PutKeyPolicyRequest, PutKeyPolicyResponse,
};
use keyward_model::{ErrorCode, KeyId, KmsError, Reason, Region, key_arn};
use keyward_policy::PolicyKind;
use keyward_raft::NodeEnv;
use keyward_state::{BoundPolicy, Command};

use super::Keys;
use super::context::CallContext;
use crate::access::authorize::conditions::KmsParameters;
use crate::access::authorize::{Check, Decisions, Requester, principals};
use crate::access::call::CallRequest;

/// The name of a key's only policy.
const POLICY_NAME: &str = "default";

/// Fails unless the caller could replace this policy of a key with these tags.
fn check_lockout(
    requester: &Requester<'_>,
    request: &CallRequest,
    (key, tags): (KeyId, &BTreeMap<String, String>),
    policy: &BoundPolicy,
    decisions: &Decisions,
) -> Result<(), KmsError> {
    let arn = key_arn(requester.region, requester.account(), key);
    let check = Check {
        policy: Some(policy),
        key: requester.state.key(&key).map(|key| &**key),
        tags: Some(tags),
        parameters: &KmsParameters::of(request),
        ..requester.identity_check("kms:PutKeyPolicy", &arn)
    };
    check.decide(decisions)?.map_err(|_| {
        KmsError::malformed_policy(
            "The new key policy will not allow you to update the key policy in the future.",
        )
        .because(Reason::LocksOut)
    })
}

impl<E: NodeEnv> Keys<E> {
    /// Validates the policy for a key with these tags. Unless `bypass_lockout_check` is true, the
    /// policy must let the caller replace it.
    pub(crate) async fn new_key_policy(
        &self,
        ctx: &CallContext<'_>,
        text: &str,
        bypass_lockout_check: bool,
        (region, key): (&Region, KeyId),
        tags: &BTreeMap<String, String>,
    ) -> Result<Arc<BoundPolicy>, KmsError> {
        let requester = Requester { region, ..ctx.requester };
        let home = requester.identity.home;
        let homes = [home, ctx.state.peer_region(region).map_or(home, |peer| peer.region_id)];
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let source = (PolicyKind::Key, "key policy", text);
        let document = costly.parse(env, requester.payer(), source).await?;
        document.check_new(false, ctx.state.version())?;
        let policy = Arc::new(principals::bind(ctx.state, document, &homes)?);
        if bypass_lockout_check || requester.identity.is_break_glass() {
            return Ok(policy);
        }
        // The audit record shows only why the call itself was allowed.
        let decisions = &Decisions::default();
        let inline = check_lockout(&requester, ctx.request, (key, tags), &policy, decisions);
        if !decisions.are_too_costly() {
            return inline.map(|()| policy);
        }
        let (request, tags) = (Arc::clone(ctx.request), tags.clone());
        let again =
            requester.decide_again(env, costly, decisions, move |_, requester, decisions| {
                check_lockout(&requester, &request, (key, &tags), &policy, decisions)
                    .map(|()| policy)
            });
        again.await
    }

    pub(crate) async fn put_key_policy(
        &self,
        ctx: &CallContext<'_>,
        request: &PutKeyPolicyRequest,
    ) -> Result<PutKeyPolicyResponse, KmsError> {
        if request.policy_name.as_deref().is_some_and(|name| name != POLICY_NAME) {
            return Err(KmsError::unsupported(
                "A key has only the policy 'default': omit PolicyName.",
            ));
        }
        let key = &ctx.key()?.key;
        let policy = self
            .new_key_policy(
                ctx,
                &request.policy,
                request.bypass_policy_lockout_safety_check,
                (ctx.region, key.id),
                &key.tags,
            )
            .await?;
        self.host.change(ctx.deadline, Command::PutKeyPolicy { key: key.id, policy }).await?;
        Ok(PutKeyPolicyResponse {})
    }

    pub(crate) async fn get_key_policy(
        &self,
        ctx: &CallContext<'_>,
        request: &GetKeyPolicyRequest,
    ) -> Result<GetKeyPolicyResponse, KmsError> {
        if request.policy_name.as_deref().is_some_and(|name| name != POLICY_NAME) {
            return Err(KmsError::new(ErrorCode::NotFoundException, "No such policy exists"));
        }
        let policy = principals::shown_text(ctx.state, ctx.state.key_policy(&ctx.key()?.key));
        Ok(GetKeyPolicyResponse { policy, policy_name: POLICY_NAME.to_owned() })
    }

    pub(crate) async fn list_key_policies(
        &self,
        _: &CallContext<'_>,
        request: &ListKeyPoliciesRequest,
    ) -> Result<ListKeyPoliciesResponse, KmsError> {
        if request.marker.is_some() {
            let message = "a key has only one policy, so no marker is valid: omit Marker";
            return Err(KmsError::new(ErrorCode::InvalidMarkerException, message));
        }
        let policy_names = vec![POLICY_NAME.to_owned()];
        Ok(ListKeyPoliciesResponse { policy_names, next_marker: None, truncated: false })
    }
}
