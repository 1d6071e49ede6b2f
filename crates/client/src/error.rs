//! The errors of calls, and which of them allow another attempt.

pub(crate) mod transport;

use std::error::Error;
use std::fmt;
use std::ops::Deref;

use keyward_model::{Reason, stored_texts};
use keyward_proto::{rpc, v1};
use prost::Message;
use tonic::{Code, Status};

use self::transport::{Break, explain};
use crate::Retry;

/// The metadata key that marks a session's failure to connect. The error's type is lost on its way
/// through the session's channel.
const NOT_CONNECTED: &str = "keyward-not-connected";
const UNTRUSTED: &str = "untrusted";
/// Marks the end of a stream of calls.
const STREAM_END: &str = "keyward-stream-end";
const CLOSED: &str = "closed";

/// Why a call got no answer from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NoAnswer {
    /// The call timed out.
    Timeout,
    /// No connection was made.
    NotConnected,
    /// The connection was lost.
    ConnectionLost,
    /// The node closed the stream of a [`crate::DataPlane`].
    StreamClosed,
    /// The stream of a data plane ended in any other way.
    StreamBroke,
}

/// Returns the status of the calls on a stream that has ended.
pub(crate) fn stream_end(message: impl Into<String>, is_closed: bool) -> Status {
    let (mut status, how) =
        (Status::unavailable(message), if is_closed { CLOSED } else { "broke" });
    status.metadata_mut().insert(STREAM_END, tonic::metadata::AsciiMetadataValue::from_static(how));
    status
}

/// The error of a call: the server's typed error, or a failure to reach a server.
#[derive(Debug, Clone)]
pub struct CallError {
    /// The error name, as in AWS KMS. None if no server responded.
    pub code: Option<String>,
    /// The error message.
    pub message: String,
    /// Whether the same call may succeed later.
    pub retryable: bool,
    /// Whether the outcome is unknown: the call may have taken effect.
    pub outcome_unknown: bool,
    /// The exhausted quota, if the call was throttled.
    pub throttle: Option<v1::Throttle>,
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.code {
            Some(code) if self.message.is_empty() => f.write_str(code),
            Some(code) => write!(f, "{code}: {}", self.message),
            None => f.write_str(&self.message),
        }?;
        match &self.throttle {
            Some(throttle) => {
                write!(f, ". Try again in {} ms", throttle.retry_after_milliseconds)
            }
            None => Ok(()),
        }
    }
}

impl std::error::Error for CallError {}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        DetailedError::from(status).into()
    }
}

/// A [`CallError`] with its typed reason.
#[derive(Debug, Clone)]
pub struct DetailedError(pub(crate) Box<Details>);

#[derive(Debug, Clone)]
pub(crate) struct Details {
    pub error: CallError,
    reason: Reason,
    subject: Option<String>,
    progress: Progress,
    pub cause: Break,
    no_answer: Option<NoAnswer>,
    pub is_of_aws_port: bool,
    pub lacks_session: bool,
    pub lacks_access_key: bool,
}

/// How far a request got before it failed without a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    NotConnected,
    /// The connection closed before it accepted the request.
    NotTaken,
    Unknown,
}

/// Returns the status for a session's connection that could not be opened.
pub(crate) fn not_connected(message: String, is_untrusted: bool) -> Status {
    let (mut status, why) =
        (Status::unavailable(message), if is_untrusted { UNTRUSTED } else { "other" });
    status
        .metadata_mut()
        .insert(NOT_CONNECTED, tonic::metadata::AsciiMetadataValue::from_static(why));
    status
}

impl DetailedError {
    fn new(error: CallError, (reason, subject): (Reason, Option<String>)) -> Self {
        let (progress, cause) = (Progress::Unknown, Break::Other);
        Self(Box::new(Details {
            error,
            reason,
            subject,
            progress,
            cause,
            no_answer: None,
            is_of_aws_port: false,
            lacks_session: false,
            lacks_access_key: false,
        }))
    }

    pub(crate) fn from_detail(detail: v1::ErrorDetail) -> Self {
        let v1::ErrorDetail {
            code,
            retryable,
            message,
            outcome_unknown,
            throttle,
            reason,
            subject,
        } = detail;
        let error = CallError { code: Some(code), message, retryable, outcome_unknown, throttle };
        match reason {
            Some(name) => Self::new(error, (Reason::named(&name), subject)),
            None => error.into(),
        }
    }

    /// Returns why the Region has rejected the call.
    #[must_use]
    pub fn reason(&self) -> Reason {
        self.0.reason
    }

    /// Returns what the reason is about, such as an approval id.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        self.0.subject.as_deref()
    }

    /// Returns whether the connection has probably failed because of either side's certificate.
    #[must_use]
    pub fn concerns_certificate(&self) -> bool {
        matches!(self.0.cause, Break::Refused | Break::Certificate)
    }

    /// Returns whether the node has responded in a form that this client does not know.
    #[must_use]
    pub fn is_unreadable(&self) -> bool {
        self.0.cause == Break::Unreadable
    }

    /// Returns why no node has answered, if that is known.
    #[must_use]
    pub fn no_answer(&self) -> Option<NoAnswer> {
        self.0.no_answer
    }

    /// Returns whether the error comes from a request to the AWS port, which has no client
    /// certificate.
    #[must_use]
    pub fn is_of_aws_port(&self) -> bool {
        self.0.is_of_aws_port
    }

    /// Returns whether the call was not made, because the client could not get a session.
    #[must_use]
    pub fn lacks_session(&self) -> bool {
        self.0.lacks_session
    }

    /// Returns whether the call was not made, because the client's source of access keys had none.
    #[must_use]
    pub fn lacks_access_key(&self) -> bool {
        self.0.lacks_access_key
    }

    /// Sets `outcome_unknown` and `retryable` of an error without a server's typed detail. They depend
    /// on whether the request was sent, and on whether the call may be repeated.
    pub(crate) fn with_outcome(mut self, retry: Retry) -> Self {
        // With TLS 1.3, the client may send its request before the server has checked the certificate.
        // If a connection breaks without an alert, the server may have read the request.
        let is_unsent = self.0.progress != Progress::Unknown || self.0.cause == Break::Refused;
        let error = &mut self.0.error;
        match retry {
            _ if error.code.is_some() => {}
            Retry::IfUnsent => error.outcome_unknown = !is_unsent,
            // The call is idempotent, so it does not matter whether it took effect.
            Retry::Safe => error.retryable |= std::mem::take(&mut error.outcome_unknown),
        }
        self
    }

    /// Ranks the errors of a call's attempts. A server's typed error says more than the failure to reach
    /// another server, and any such failure says more than a connection that closed before the request.
    pub(crate) fn rank(&self) -> (bool, bool) {
        (self.code.is_some(), self.0.progress != Progress::NotTaken)
    }

    pub(crate) fn may_retry(&self, retry: Retry) -> bool {
        match (&self.code, retry) {
            (_, Retry::IfUnsent) if self.outcome_unknown => false,
            // The server's typed error says whether a retry can help.
            (Some(_), _) => self.retryable,
            // When a node dies, its calls fail with various status codes, so the code does not matter.
            // A call that timed out has no time left for a retry.
            (None, Retry::Safe) => self.retryable || !self.outcome_unknown,
            (None, Retry::IfUnsent) => self.0.progress != Progress::Unknown,
        }
    }
}

fn was_not_taken(error: &(dyn Error + 'static)) -> bool {
    error.downcast_ref().is_some_and(hyper::Error::is_canceled)
        || error.downcast_ref().and_then(h2::Error::reason) == Some(h2::Reason::REFUSED_STREAM)
}

impl From<Status> for DetailedError {
    fn from(status: Status) -> Self {
        let detail = rpc::Status::decode(status.details())
            .ok()
            .and_then(|envelope| envelope.details.into_iter().next())
            .and_then(|any| v1::ErrorDetail::decode(any.value.as_slice()).ok());
        if let Some(detail) = detail {
            return Self::from_detail(detail);
        }
        let causes = || std::iter::successors(status.source(), |&cause| cause.source());
        let mark = status.metadata().get(NOT_CONNECTED);
        let progress = if mark.is_some() || causes().any(|it| it.is::<tonic::ConnectError>()) {
            Progress::NotConnected
        } else if causes().any(was_not_taken) {
            Progress::NotTaken
        } else {
            Progress::Unknown
        };
        let (message, cause) = explain(&status);
        let is_untrusted =
            mark.is_some_and(|it| it == UNTRUSTED) || keyward_outgoing::is_untrusted(&status);
        let mut error = Self::from(CallError {
            code: None,
            message,
            retryable: status.code() == Code::Unavailable || progress != Progress::Unknown,
            outcome_unknown: status.code() == Code::DeadlineExceeded,
            throttle: None,
        });
        let is_lost = cause == Break::Closed
            || progress == Progress::NotTaken
            || (cause == Break::Other
                && causes().any(|it| it.is::<h2::Error>() || it.is::<std::io::Error>()));
        error.0.no_answer = match (status.metadata().get(STREAM_END), status.code()) {
            (Some(how), _) if how == CLOSED => Some(NoAnswer::StreamClosed),
            (Some(_), _) => Some(NoAnswer::StreamBroke),
            (_, Code::DeadlineExceeded) => Some(NoAnswer::Timeout),
            _ if progress == Progress::NotConnected => Some(NoAnswer::NotConnected),
            _ if is_lost => Some(NoAnswer::ConnectionLost),
            // tonic cancels a call whose `grpc-timeout` is over.
            (_, Code::Cancelled) => Some(NoAnswer::Timeout),
            _ => None,
        };
        (error.0.progress, error.0.cause) =
            (progress, if is_untrusted { Break::Certificate } else { cause });
        error
    }
}

/// A [`CallError`] has only the text of its reason.
impl From<CallError> for DetailedError {
    fn from(error: CallError) -> Self {
        let found = error.code.as_ref().map(|code| stored_texts::reason(code, &error.message));
        let reason = found.map_or((Reason::Plain, None), |(reason, subject)| {
            (reason, subject.map(str::to_owned))
        });
        let mut detailed = Self::new(error, reason);
        if detailed.code.is_none() && stored_texts::concerns_certificate(&detailed.message) {
            detailed.0.cause = Break::Certificate;
        }
        detailed
    }
}

impl From<DetailedError> for CallError {
    fn from(error: DetailedError) -> Self {
        error.0.error
    }
}

impl Deref for DetailedError {
    type Target = CallError;

    fn deref(&self) -> &CallError {
        &self.0.error
    }
}

impl fmt::Display for DetailedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.error.fmt(f)
    }
}

impl Error for DetailedError {}
