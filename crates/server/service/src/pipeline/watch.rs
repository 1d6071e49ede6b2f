//! Tells the watcher of a development node about a call.

use std::sync::Arc;

use keyward_api::{Request, Response};
use keyward_model::{KeySpec, KmsError};
use keyward_raft::NodeEnv;
use keyward_usage::prices::RequestKind;

use super::kms_call::{Run, owned_key};
use super::parameters::arns_of;
use crate::access::call::{Call, CallRequest};
use crate::audit::uuid;
use crate::emulation::WatchedCall;
use crate::identities::request_digest;
use crate::kms::Kms;

/// Reports the end of a call when it is dropped, and so also if its caller leaves.
struct Watch<E: NodeEnv> {
    kms: Arc<Kms<E>>,
    request: Arc<CallRequest>,
    call: WatchedCall,
}

impl<E: NodeEnv> Watch<E> {
    fn report(&self) {
        if let Some(watcher) = self.kms.host.emulation.get().and_then(|it| it.watcher.as_ref()) {
            watcher(&self.call);
        }
    }
}

impl<E: NodeEnv> Drop for Watch<E> {
    fn drop(&mut self) {
        self.call.ended_ms = Some(self.kms.host.env().wall_now_ms());
        self.call.is_injected = self.request.fault.get().is_some();
        self.report();
    }
}

pub(super) async fn serve<E: NodeEnv>(
    kms: Arc<Kms<E>>,
    call: Call,
    run: Run<E>,
) -> Result<Response, KmsError> {
    let mut watch = Watch {
        kms: Arc::clone(&kms),
        request: Arc::clone(&call.request),
        call: describe(&kms, &call),
    };
    watch.report();
    let result = super::faults::serve(kms, call, run).await;
    watch.call.succeeded = result.is_ok();
    drop(watch);
    result
}

fn describe<E: NodeEnv>(kms: &Kms<E>, call: &Call) -> WatchedCall {
    let (state, operation) = (kms.host.node.state(), call.request.operation());
    let arns = arns_of(&state, &call.caller, &call.request);
    let keys: Vec<_> =
        arns.iter().flatten().filter_map(|arn| state.key(&owned_key(arn.as_str())?.0)).collect();
    let pair = match &**call.request {
        Request::GenerateDataKeyPair(request) => KeySpec::named(&request.key_pair_spec),
        Request::GenerateDataKeyPairWithoutPlaintext(request) => {
            KeySpec::named(&request.key_pair_spec)
        }
        _ => None,
    };
    let spec = keys.last().map_or(KeySpec::SymmetricDefault, |key| key.key_type.spec);
    let [a, b, ..] = request_digest::of_operation(&call.request, None);
    let user_agent = call.trace.client.as_ref().and_then(|client| client.user_agent.as_deref());
    WatchedCall {
        request_id: uuid(call.trace.request_id),
        region: kms.host.audit.region.to_string(),
        operation: operation.name().to_owned(),
        keys: keys.iter().map(|key| key.id.to_string()).collect(),
        user_agent: user_agent.unwrap_or_default().to_owned(),
        fingerprint: u16::from_be_bytes([a, b]),
        invocation: call.invocation_id.map(|id| hex::encode(id.0)),
        price: pair.map_or(RequestKind::of(operation, spec), RequestKind::of_pair).price(1),
        began_ms: kms.host.env().wall_now_ms(),
        ..WatchedCall::default()
    }
}
