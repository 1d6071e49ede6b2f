//! Uses what the client of 0.19.0 has and that of 0.9.0 lacks. Never edit.

use keyward_client::{CallError, Client, DetailedError, Retry, set_user_agent};
use keyward_proto::v1;

pub async fn is_replacing_secrets(client: &Client) -> Result<bool, CallError> {
    set_user_agent("frozen/0.19");
    let request = v1::GetSecretReplacementRequest {};
    let typed = client.call_with(Retry::Safe, request.clone()).await?;
    let raw = client
        .secrets(Retry::Safe, request, |mut service, request| async move {
            service.get_secret_replacement(request).await
        })
        .await?;
    Ok(typed == raw)
}

pub fn describe(status: tonic::Status) -> (String, Option<String>, [bool; 4]) {
    let error = DetailedError::from(CallError::from(DetailedError::from(status)));
    let _: &dyn std::error::Error = &error;
    let _: &CallError = &error;
    let _ = (error.clone().reason(), format!("{error:?}"));
    let flags = [
        error.concerns_certificate(),
        error.is_of_aws_port(),
        error.is_unreadable(),
        error.lacks_session(),
    ];
    (error.to_string(), error.subject().map(str::to_owned), flags)
}
