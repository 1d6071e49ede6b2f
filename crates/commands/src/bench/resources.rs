//! Keys and principals that a bench creates for its load, and cleans up at its end.

use std::sync::Arc;

use keyward_client::{Client, ClientConfig, Retry};
use keyward_console::{Failure, pem};
use keyward_env::{AsyncRuntime, Env, RealEnv};
use keyward_load::{StopSignal, create_key};
use keyward_proto::v1;

use super::progress::TaskProgress;

/// The number of keys that are created or deleted concurrently.
const CONCURRENT_CALLS: usize = 32;
/// The waiting period before the created keys are deleted, in days: the minimum.
const DELETION_DAYS: i32 = 7;
/// The hint for a call that was rejected because the principal lacks a permission.
pub const ACCESS_DENIED_HINT: &str = "administrators create and change keys, and users use them: \
                                      pass the certificate of a principal with this permission \
                                      (--cert, --key), existing keys (--key-id), or other \
                                      operations (--mix)";

/// The keys and principals that the bench has created.
#[derive(Default)]
pub struct BenchResources {
    /// Key ids.
    pub keys: Vec<String>,
    /// ARNs of principals.
    pub principals: Vec<String>,
}

/// Runs `task` for each number in `0..count`, concurrently, and adds the results to `results`.
/// After a failure, starts no more tasks, but waits for those that are running and adds their
/// results, too.
async fn run_concurrently<T, F, Fut>(
    count: usize,
    progress: &TaskProgress,
    stop: &StopSignal,
    results: &mut Vec<T>,
    task: F,
) -> Result<(), Failure>
where
    T: Send + 'static,
    F: Fn(usize) -> Fut,
    Fut: Future<Output = Result<T, Failure>> + Send + 'static,
{
    let mut running = std::collections::VecDeque::new();
    let mut failed = None;
    for number in 0..count {
        if failed.is_some() || stop.is_stopped() {
            break;
        }
        running.push_back(<RealEnv as Env>::Runtime::spawn(task(number)));
        if running.len() == CONCURRENT_CALLS
            && let Some(first) = running.pop_front()
        {
            failed = record_result(first.await, results);
            progress.update(results.len());
        }
    }
    for rest in running {
        failed = record_result(rest.await, results).or(failed);
        progress.update(results.len());
    }
    match failed {
        Some(failure) => Err(failure),
        None if stop.is_stopped() => Err(Failure::new("stopped by Ctrl-C")),
        None => Ok(()),
    }
}

fn record_result<T, E: std::fmt::Display>(
    ended: Result<Result<T, Failure>, E>,
    results: &mut Vec<T>,
) -> Option<Failure> {
    match ended {
        Ok(Ok(result)) => results.push(result),
        Ok(Err(failure)) => return Some(failure),
        Err(error) => return Some(Failure::new(error.to_string())),
    }
    None
}

pub async fn create_keys(
    config: &ClientConfig,
    count: usize,
    created: &mut Vec<String>,
    progress: &TaskProgress,
    stop: &StopSignal,
) -> Result<(), Failure> {
    let client = Arc::new(Client::new(config)?);
    run_concurrently(count, progress, stop, created, |_| {
        let client = Arc::clone(&client);
        async move {
            create_key(&client, true).await.map_err(|error| {
                let denied = error.code.as_deref() == Some("AccessDeniedException");
                let failure = Failure::from(error);
                if denied { failure.next(ACCESS_DENIED_HINT) } else { failure }
            })
        }
    })
    .await
}

pub async fn account_of(client: &Client, key: &str) -> Result<String, Failure> {
    let request = v1::DescribeKeyRequest { key_id: key.to_owned(), ..Default::default() };
    let described =
        client.key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await }).await?;
    Ok(described.key_metadata.unwrap_or_default().aws_account_id)
}

/// Creates principals in the account, each with its own certificate. `changes` says whether the
/// load changes keys, which only administrators may do.
pub async fn create_principals(
    operator: &Arc<Client>,
    config: &ClientConfig,
    (account, changes): (&str, bool),
    count: usize,
    created: &mut Vec<String>,
    progress: &TaskProgress,
) -> Result<Vec<ClientConfig>, Failure> {
    let mut configs = Vec::with_capacity(count);
    for number in 1..=count {
        let arn = format!("arn:aws:iam::{account}:user/keyward-bench-{number}");
        let (key, request) = keyward_authority::signing_request().map_err(Failure::from_error)?;
        // Recorded first, so that a principal is disabled even if its creation fails halfway.
        created.push(arn.clone());
        let certificate = issue_certificate(operator, &arn, request, changes).await?;
        progress.update(number);
        configs.push(ClientConfig {
            certificate: pem::encode("CERTIFICATE", &certificate).as_bytes().to_vec(),
            private_key: pem::encode("PRIVATE KEY", &key).as_bytes().to_vec().into(),
            ..config.clone()
        });
    }
    Ok(configs)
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
    let created = operator
        .operator(Retry::IfUnsent, create, |mut c, r| async move { c.create_principal(r).await })
        .await;
    match created {
        Ok(created) => return Ok(created.certificate.unwrap_or_default()),
        Err(error) if error.code.as_deref() == Some("AlreadyExistsException") => {}
        Err(error) => return Err(error.into()),
    }
    let enable = v1::EnablePrincipalRequest { arn: arn.to_owned() };
    operator
        .operator(Retry::IfUnsent, enable, |mut c, r| async move { c.enable_principal(r).await })
        .await?;
    let issue = v1::IssueCertificateRequest {
        arn: arn.to_owned(),
        certificate_signing_request: request,
        validity_in_days: Some(1),
    };
    let issued = operator
        .operator(Retry::IfUnsent, issue, |mut c, r| async move { c.issue_certificate(r).await })
        .await?;
    Ok(issued.certificate)
}

impl BenchResources {
    /// Disables the principals, and schedules the deletion of the keys. Continues after a failure,
    /// and returns the first one.
    pub async fn clean_up(
        self,
        config: &ClientConfig,
        operator: Option<&Client>,
        keep_keys: bool,
    ) -> Result<(), Failure> {
        let disabled = match operator {
            Some(operator) => disable(operator, self.principals).await,
            None => Ok(()),
        };
        if !keep_keys && !self.keys.is_empty() {
            delete(config, self.keys).await?;
        }
        disabled
    }
}

async fn disable(operator: &Client, principals: Vec<String>) -> Result<(), Failure> {
    let mut first = Ok(());
    for arn in principals {
        let next = format!("run `keyward principal disable {arn}`");
        let request = v1::DisablePrincipalRequest { arn };
        let call = operator.operator(Retry::IfUnsent, request, |mut c, r| async move {
            c.disable_principal(r).await
        });
        let with_hint = |error| {
            Failure::new(format!("a principal of the bench was not disabled: {error}")).next(next)
        };
        first = first.and(call.await.map(drop).map_err(with_hint));
    }
    first
}

async fn delete(config: &ClientConfig, keys: Vec<String>) -> Result<(), Failure> {
    let progress = TaskProgress::count("scheduling the deletion of the keys", keys.len());
    let client = Arc::new(Client::new(config)?);
    let (mut done, never_stopped) = (Vec::new(), StopSignal::default());
    let deleted = run_concurrently(keys.len(), &progress, &never_stopped, &mut done, |number| {
        let client = Arc::clone(&client);
        let request = v1::ScheduleKeyDeletionRequest {
            key_id: keys[number].clone(),
            pending_window_in_days: Some(DELETION_DAYS),
        };
        async move {
            let call = client.key(Retry::IfUnsent, request, |mut c, r| async move {
                c.schedule_key_deletion(r).await
            });
            Ok(call.await.map(drop)?)
        }
    });
    deleted.await.map_err(|failure| {
        let left = keys.len() - done.len();
        failure.next(format!(
            "{left} keys of the bench are left: list them with `keyward key list`, and delete each \
             with `keyward key schedule-deletion KEY`"
        ))
    })
}
