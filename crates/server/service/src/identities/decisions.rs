//! The decisions of actions, and of requests to services. Costly ones leave the async thread.

use keyward_api::ActionRequest;
use keyward_api::actions::parameters as p;
use keyward_model::KmsError;
use keyward_raft::NodeEnv;
use keyward_state::BoundPolicy;

use super::Identities;
use super::context::ActionContext;
use crate::access::authorize::conditions::Assumptions;
use crate::access::authorize::{Check, Decisions, Requester};

/// The resources that are denied, with the errors.
type Denials = Vec<(String, KmsError)>;

impl<E: NodeEnv> Identities<E> {
    /// Checks that the caller may call the action.
    pub(crate) async fn authorize(
        &self,
        ctx: &ActionContext<'_>,
        decisions: &Decisions,
    ) -> Result<(), KmsError> {
        let inline = ctx.authorize(decisions);
        if !decisions.are_too_costly() {
            return inline;
        }
        let (request, deadline) = (ctx.request.clone(), ctx.deadline);
        let caller = ctx.caller.duplicate();
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let again = ctx.requester.decide_again(
            env,
            costly,
            decisions,
            move |state, requester, decisions| {
                ActionContext::new(state, requester, &caller, &request, deadline)?
                    .authorize(decisions)
            },
        );
        Box::pin(again).await
    }

    /// Decides each resource of AuthorizeRequest for the signer.
    pub(super) async fn decide_resources(
        &self,
        signer: Requester<'_>,
        request: &ActionRequest,
        (policy, stated): (BoundPolicy, Assumptions<'_>),
        decisions: &Decisions,
    ) -> Result<Denials, KmsError> {
        let inline = denials(&signer, request, (&policy, &stated), decisions);
        if !decisions.are_too_costly() {
            return Ok(inline);
        }
        let request = request.clone();
        let stated: Vec<_> =
            stated.0.into_iter().map(|(key, value)| (key, value.to_owned())).collect();
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let again = signer.decide_again(env, costly, decisions, move |_, signer, decisions| {
            let stated = stated.iter().map(|(key, value)| (key.clone(), value.as_str())).collect();
            Ok(denials(&signer, &request, (&policy, &Assumptions(stated)), decisions))
        });
        Box::pin(again).await
    }
}

fn denials(
    signer: &Requester<'_>,
    request: &ActionRequest,
    (policy, parameters): (&BoundPolicy, &Assumptions<'_>),
    decisions: &Decisions,
) -> Denials {
    let account = request.text(p::ResourceAccount).parse().unwrap_or(signer.account());
    let action = request.text(p::ActionName);
    let decide = |resource| {
        if signer.identity.is_operator() {
            return Err(signer.denied(action, resource, "because operators cannot call services"));
        }
        let check = signer.identity_check(action, resource);
        Check { account, policy: Some(policy), parameters, ..check }.enforce(decisions)
    };
    let resources = request.list(p::Resources).take_while(|_| !decisions.are_too_costly());
    resources.filter_map(|name| decide(name).err().map(|error| (name.to_owned(), error))).collect()
}
