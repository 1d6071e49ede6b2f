//! Keys and principals that a bench creates for its load, and cleans up at its end.

#![expect(clippy::result_large_err, reason = "the errors are those of `keyward_load`")]

use futures_util::{StreamExt, stream};
use keyward_api::actions::{Takes, calls, parameters as p};
use keyward_client::{Client, ClientConfig};
use keyward_load::CallFailure;
use keyward_load::aws::{AwsConfig, Credentials};
use keyward_load::{Attempts, Call, ClientConnection, DESCRIPTION, Key, Keys, Reply, StopSignal};
use keyward_model::{KeySpec, KeyUsage};
use keyward_proto::v1;
use keyward_terminal::{Failure, pem};

use super::caller::Caller;
use super::progress::TaskProgress;
use crate::access::Request;

/// The number of keys that are created or deleted concurrently.
const CONCURRENT_CALLS: usize = 32;

/// The keys and principals that the bench has created.
pub struct BenchResources<'a> {
    caller: &'a Caller,
    /// The caller's connection, for the calls before the load.
    pub own: ClientConnection,
    /// Key ids.
    pub keys: Vec<String>,
    /// ARNs of principals.
    principals: Vec<String>,
    /// Ids of their access keys.
    access_keys: Vec<String>,
    /// Set for stand-ins: a part of their names that no other bench has. They are deleted at the end.
    pub run_id: Option<String>,
}

/// Makes calls concurrently, and passes their replies to `record`. After a failure, starts no more
/// calls, but waits for those that are running and records their replies, too.
async fn call_concurrently<'a>(
    connection: &'a ClientConnection,
    calls: impl Iterator<Item = Call<'a>>,
    concurrency: usize,
    mut record: impl FnMut(Reply) -> Result<(), CallFailure>,
) -> Result<(), CallFailure> {
    let (failed, mut first) = (StopSignal::default(), Ok(()));
    let mut replies = stream::iter(calls.take_while(|_| !failed.is_stopped()))
        .map(|call| connection.call(call, Attempts::UntilTimeout))
        .buffer_unordered(concurrency);
    while let Some(reply) = replies.next().await {
        first = first.and(reply.and_then(&mut record).inspect_err(|_| failed.stop()));
    }
    first
}

pub fn fail_if_stopped(stop: &StopSignal) -> Result<(), Failure> {
    match stop.is_stopped() {
        true => Err(Failure::new("stopped before the load began")),
        false => Ok(()),
    }
}

impl<'a> BenchResources<'a> {
    pub fn new(caller: &'a Caller) -> Result<Self, Failure> {
        let own = caller.connect(CONCURRENT_CALLS, false)?;
        Ok(Self {
            caller,
            own,
            keys: Vec::new(),
            principals: Vec::new(),
            access_keys: Vec::new(),
            run_id: None,
        })
    }

    pub fn principal_name(&self, number: usize) -> String {
        match &self.run_id {
            Some(id) => format!("user/keyward-bench-{id}-{number}"),
            None => format!("user/keyward-bench-{number}"),
        }
    }

    /// Creates `count` keys of each kind.
    pub async fn create_keys(
        &mut self,
        kinds: &[(KeySpec, KeyUsage)],
        count: usize,
        stop: &StopSignal,
    ) -> Result<Keys, Failure> {
        let progress = TaskProgress::count("creating keys", kinds.len() * count);
        let mut keys = Vec::new();
        for &(spec, usage) in kinds {
            let calls = std::iter::repeat_n(Call::CreateKey { spec, usage }, count)
                .take_while(|_| !stop.is_stopped());
            // An RSA key can take seconds, so calls in a queue would time out.
            let is_slow = matches!(spec, KeySpec::Rsa2048 | KeySpec::Rsa3072 | KeySpec::Rsa4096);
            let concurrency = if is_slow { 1 } else { CONCURRENT_CALLS };
            let created = call_concurrently(&self.own, calls, concurrency, |reply| {
                let id = reply.into_key()?.id;
                self.keys.push(id.clone());
                keys.push(Key { id, spec, usage });
                progress.update(keys.len());
                Ok(())
            });
            created.await.map_err(|error| self.caller.failure(error))?;
        }
        fail_if_stopped(stop)?;
        Ok(Keys::from_iter(keys))
    }

    /// Creates principals in the account, each with its own certificate or access key. `changes`
    /// says whether the load changes keys, which only administrators may do.
    pub async fn create_principals(
        &mut self,
        operator: &Client,
        account: &str,
        changes: bool,
        count: usize,
        stop: &StopSignal,
    ) -> Result<Vec<Caller>, Failure> {
        let progress = TaskProgress::count("creating principals", count);
        let mut callers = Vec::with_capacity(count);
        for number in 1..=count {
            fail_if_stopped(stop)?;
            let arn = format!("arn:aws:iam::{account}:{}", self.principal_name(number));
            let (key, request) =
                keyward_authority::signing_request().map_err(Failure::from_error)?;
            // Recorded first, so that a principal is disabled even if its creation fails halfway.
            self.principals.push(arn.clone());
            let certificate = issue_certificate(operator, &arn, request, changes).await?;
            callers.push(match self.caller {
                Caller::Grpc(config) => Caller::Grpc(ClientConfig {
                    certificate: pem::encode("CERTIFICATE", &certificate).as_bytes().to_vec(),
                    private_key: pem::encode("PRIVATE KEY", &key).as_bytes().to_vec().into(),
                    ..config.clone()
                }),
                Caller::Aws(config) => {
                    let credentials = self.create_access_key(operator, &arn).await?;
                    Caller::Aws(AwsConfig { credentials, ..config.clone() })
                }
            });
            progress.update(number);
        }
        Ok(callers)
    }

    async fn create_access_key(
        &mut self,
        operator: &Client,
        arn: &str,
    ) -> Result<Credentials, Failure> {
        let request = v1::CreateAccessKeyRequest { arn: arn.to_owned(), local: true };
        let call = operator.call(request);
        let key = call.await.map_err(|error| match error.code.as_deref() {
            Some("LimitExceededException") => Failure::from(error).next(format!(
                "delete the access keys of earlier benches: see `keyward access-key list {arn}`"
            )),
            _ => error.into(),
        })?;
        self.access_keys.push(key.access_key_id.clone());
        Credentials::new(&key.access_key_id, &key.secret_access_key, None)
            .map_err(Failure::from_error)
    }

    /// Deletes the access keys, disables the principals, and schedules the deletion of the keys.
    /// Continues after a failure, and returns one.
    pub async fn clean_up(self, operator: Option<&Client>, keep_keys: bool) -> Result<(), Failure> {
        let mut result = Ok(());
        if let Some(operator) = operator {
            result = delete_access_keys(operator, self.access_keys).await;
            result = disable(operator, self.principals.clone()).await.and(result);
            for arn in self.principals.iter().filter(|_| self.run_id.is_some()) {
                result = result.and(
                    delete_user(operator, arn)
                        .await
                        .map_err(|it| it.about(format!("cannot delete {arn}"))),
                );
            }
        }
        if !keep_keys && !self.keys.is_empty() {
            // The earlier connection was idle during the load, and its node may be gone.
            delete(&self.caller.connect(CONCURRENT_CALLS, false)?, &self.keys).await?;
        }
        result
    }
}

/// Issues a certificate for a principal. Creates the principal, unless an earlier bench has done
/// so.
async fn issue_certificate(
    operator: &Client,
    arn: &str,
    request: Vec<u8>,
    changes: bool,
) -> Result<Vec<u8>, Failure> {
    let mut kinds = vec!["user".to_owned()];
    kinds.extend(changes.then(|| "administrator".to_owned()));
    let create = v1::CreatePrincipalRequest {
        arn: arn.to_owned(),
        kinds,
        certificate_signing_request: Some(request.clone()),
        validity_in_days: Some(1),
    };
    let created = operator.call(create).await;
    match created {
        Ok(created) => return Ok(created.certificate.unwrap_or_default()),
        Err(error) if error.code.as_deref() == Some("AlreadyExistsException") => {}
        Err(error) => return Err(error.into()),
    }
    let enable = v1::EnablePrincipalRequest { arn: arn.to_owned() };
    operator.call(enable).await?;
    let issue = v1::IssueCertificateRequest {
        arn: arn.to_owned(),
        certificate_signing_request: request,
        validity_in_days: Some(1),
    };
    let issued = operator.call(issue).await?;
    Ok(issued.certificate)
}

async fn delete_user(operator: &Client, arn: &str) -> Result<(), Failure> {
    fn about<A: Takes<p::UserName> + Takes<p::Account>>(action: A, arn: &str) -> Request<A> {
        Request::new(action)
            .optional(p::Account, arn.split(':').nth(4))
            .optional(p::UserName, arn.rsplit('/').next())
    }
    for policy in operator.act(about(calls::ListAttachedUserPolicies, arn)).await?.attached_policies
    {
        operator
            .act(about(calls::DetachUserPolicy, arn).with(p::PolicyArn, policy.policy_arn))
            .await?;
    }
    operator.act(about(calls::DeleteUser, arn)).await?;
    Ok(())
}

async fn delete_access_keys(operator: &Client, ids: Vec<String>) -> Result<(), Failure> {
    let mut first = Ok(());
    for access_key_id in ids {
        let next = format!("run `keyward access-key delete {access_key_id}`");
        let request = v1::DeleteAccessKeyRequest { access_key_id };
        let call = operator.call(request);
        let with_hint = |error| {
            Failure::new(format!("an access key of the bench was not deleted: {error}")).next(next)
        };
        first = first.and(call.await.map(drop).map_err(with_hint));
    }
    first
}

async fn disable(operator: &Client, principals: Vec<String>) -> Result<(), Failure> {
    let mut first = Ok(());
    for arn in principals {
        let next = format!("run `keyward principal disable {arn}`");
        let request = v1::DisablePrincipalRequest { arn };
        let call = operator.call(request);
        let with_hint = |error| {
            Failure::new(format!("a principal of the bench was not disabled: {error}")).next(next)
        };
        first = first.and(call.await.map(drop).map_err(with_hint));
    }
    first
}

async fn delete(connection: &ClientConnection, keys: &[String]) -> Result<(), Failure> {
    let progress = TaskProgress::count("scheduling the deletion of the keys", keys.len());
    let (calls, mut done) = (keys.iter().map(|key| Call::ScheduleKeyDeletion { key }), 0);
    let deleted = call_concurrently(connection, calls, CONCURRENT_CALLS, |_| {
        done += 1;
        progress.update(done);
        Ok(())
    });
    deleted.await.map_err(|error| {
        let left = keys.len() - done;
        Failure::from(error.error).about("ScheduleKeyDeletion").next(format!(
            "{left} of the bench's keys may be left: schedule the deletion of the keys whose \
             description begins with \"{DESCRIPTION}\""
        ))
    })
}
