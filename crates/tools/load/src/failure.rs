//! Why a call of a load has failed.

use std::fmt;
use std::ops::Deref;

use keyward_client::{CallError, DetailedError, NoAnswer};

/// The error of a call over either protocol.
#[derive(Clone, Debug)]
pub struct CallFailure {
    /// What the client reports.
    pub error: CallError,
    /// What has happened, if the error has no code.
    pub cause: Option<Cause>,
}

/// Why a call has no usable response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The server has not answered.
    NoAnswer(NoAnswer),
    /// The client does not trust the server's certificate.
    Untrusted,
    /// The response reports success, but cannot be right.
    WrongResponse,
}

impl CallFailure {
    /// Returns the short text under which such failures are counted.
    pub(crate) fn label(&self) -> String {
        let known = match self.cause {
            Some(Cause::NoAnswer(NoAnswer::Timeout)) => "timeout",
            Some(Cause::NoAnswer(NoAnswer::NotConnected) | Cause::Untrusted) => "no connection",
            Some(Cause::NoAnswer(NoAnswer::ConnectionLost)) => "the connection was lost",
            Some(Cause::NoAnswer(NoAnswer::StreamClosed)) => "the stream ended",
            Some(Cause::NoAnswer(NoAnswer::StreamBroke)) => "the stream broke",
            // Omits the endpoint, so that the failures of all nodes are counted together.
            _ => self.message.split_once(": ").map_or(&*self.message, |(_, reason)| reason),
        };
        known.chars().take(120).collect()
    }
}

impl From<CallError> for CallFailure {
    fn from(error: CallError) -> Self {
        Self { error, cause: None }
    }
}

impl From<DetailedError> for CallFailure {
    fn from(error: DetailedError) -> Self {
        Self { cause: error.no_answer().map(Cause::NoAnswer), error: error.into() }
    }
}

impl From<CallFailure> for CallError {
    fn from(failure: CallFailure) -> Self {
        failure.error
    }
}

impl Deref for CallFailure {
    type Target = CallError;

    fn deref(&self) -> &CallError {
        &self.error
    }
}

impl fmt::Display for CallFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.error.fmt(f)
    }
}

impl std::error::Error for CallFailure {}
