//! Finds the series in which a call counts.

use keyward_api::{Request, Response};
use keyward_model::{AccountId, ErrorCode, KeySpec, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_usage::prices::RequestKind;
use keyward_usage::{Cache, Counts, Hour, OwnedKey, Series};

use super::Usage;
use crate::access::call::Caller;

impl<E: NodeEnv> Usage<E> {
    /// Counts a completed call, once for each key that it concerns.
    pub(crate) fn count_call(
        &self,
        caller: &Caller,
        request: &Request,
        keys: [Option<OwnedKey>; 2],
        result: Result<&Response, &KmsError>,
        now: Timestamp,
    ) {
        let error = result.err().map(|error| error.code);
        // The caller has not proved that it is the principal. A call that waits counts once it is repeated.
        if result.is_err_and(|error| error.reason() == keyward_model::Reason::ApprovalPending)
            || matches!(
                error,
                Some(ErrorCode::UnrecognizedClientException | ErrorCode::ExpiredTokenException)
            )
        {
            return;
        }
        let (hour, operation) = (Hour::of(now), request.operation());
        // Until the upgrade is finalized, the totals cannot name a new operation.
        if operation.since() > 0 && operation.since() > self.host.node.state().version().number() {
            return;
        }
        let count = |key: Option<OwnedKey>, kind| {
            let account = match (caller.principal.account(), key) {
                // A service has no account.
                (AccountId::NONE, Some((_, owner))) => owner,
                (account, _) => account,
            };
            let cache = cache_for(request).filter(|_| kind == RequestKind::Standard);
            let principal = Some(caller.principal.clone());
            self.counters.add(
                hour,
                Series { account, key, operation, kind, cache, principal },
                Counts::one(error),
            );
        };
        let [source, key] = [keys[0], keys[1].or(keys[0])];
        // The price of a rejected call must not reveal the spec of another account's key.
        let kind = result.ok().and_then(|response| self.request_kind(request, response, key?));
        count(key, kind.unwrap_or(RequestKind::Standard));
        if source != key {
            count(source, RequestKind::ReEncryptSource);
        }
        self.host.audit.unreported.count(|| self.host.node.wall_now());
    }

    fn request_kind(
        &self,
        request: &Request,
        response: &Response,
        (key, _): OwnedKey,
    ) -> Option<RequestKind> {
        let pair = match request {
            Request::GenerateDataKeyPair(r) => &r.key_pair_spec,
            Request::GenerateDataKeyPairWithoutPlaintext(r) => &r.key_pair_spec,
            // Most calls need no look-up. Only symmetric keys have a default algorithm, and name
            // their material.
            Request::Encrypt(r) if r.encryption_algorithm.is_none() => {
                return Some(RequestKind::Standard);
            }
            Request::Decrypt(_) | Request::GenerateDataKey(_)
                if response.used_material().is_some() =>
            {
                return Some(RequestKind::Standard);
            }
            _ => {
                return Some(RequestKind::of(
                    request.operation(),
                    self.host.node.state().key(&key)?.key_type.spec,
                ));
            }
        };
        KeySpec::named(pair).map(RequestKind::of_pair)
    }
}

fn cache_for(request: &Request) -> Option<Cache> {
    let context = match request {
        Request::GenerateDataKey(r) => &r.encryption_context,
        Request::Decrypt(r) => &r.encryption_context,
        _ => return None,
    };
    match context.get("aws:s3:arn") {
        // With a Bucket Key, the context names the bucket instead of the object.
        Some(arn) => arn.contains('/').then_some(Cache::BucketKeys),
        None => Some(Cache::DataKeys),
    }
}
