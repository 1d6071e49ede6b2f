//! Why a call to a module fails.

use cryptoki::error as library;
use serde::{Deserialize, Serialize};

macro_rules! return_values {
    ($($name:ident),+) => {
        /// The return values that the drivers tell apart (PKCS#11 3.1, section 5.1).
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub(crate) enum RvError {
            $($name,)+
            Other,
        }

        impl From<library::RvError> for RvError {
            fn from(code: library::RvError) -> Self {
                match code {
                    $(library::RvError::$name => Self::$name,)+
                    _ => Self::Other,
                }
            }
        }
    };
}

return_values!(
    ActionProhibited,
    AttributeReadOnly,
    AttributeTypeInvalid,
    AttributeValueInvalid,
    CryptokiNotInitialized,
    CurveNotSupported,
    DataLenRange,
    DeviceError,
    DeviceMemory,
    DeviceRemoved,
    DomainParamsInvalid,
    EncryptedDataInvalid,
    EncryptedDataLenRange,
    FunctionFailed,
    FunctionNotSupported,
    GeneralError,
    HostMemory,
    KeyFunctionNotPermitted,
    KeyHandleInvalid,
    KeySizeRange,
    KeyTypeInconsistent,
    MechanismInvalid,
    MechanismParamInvalid,
    ObjectHandleInvalid,
    OperationActive,
    PinExpired,
    PinIncorrect,
    PinInvalid,
    PinLenRange,
    PinLocked,
    RandomNoRng,
    SessionClosed,
    SessionCount,
    SessionHandleInvalid,
    SessionReadOnly,
    SlotIdInvalid,
    TemplateIncomplete,
    TemplateInconsistent,
    TokenNotPresent,
    TokenNotRecognized,
    TokenWriteProtected,
    UserAlreadyLoggedIn,
    UserAnotherAlreadyLoggedIn,
    UserNotLoggedIn,
    UserPinNotInitialized,
    UserTooManyTypes,
    UserTypeInvalid,
    WrappedKeyInvalid,
    WrappedKeyLenRange
);

/// The names of a function and of its return value, for messages.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Names {
    pub(crate) function: String,
    pub(crate) code: String,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Error {
    #[error("C_{} returned {}", .1.function, .1.code)]
    Pkcs11(RvError, Names),
    #[error("the module lacks a function or a feature")]
    NotSupported,
    #[error("the module returned an invalid value")]
    InvalidValue,
    /// The process does not start, or the file is no module.
    #[error("{0}")]
    NotLoaded(String),
    #[error("{0}")]
    NotInitialized(String),
    /// The module's process has ended. The call may still have taken effect.
    #[error("the module's process {0}")]
    Ended(String),
}

impl Error {
    pub(crate) fn return_value(&self) -> Option<RvError> {
        if let Self::Pkcs11(code, _) = self { Some(*code) } else { None }
    }
}

impl From<library::Error> for Error {
    fn from(error: library::Error) -> Self {
        match error {
            // The library's own text for a code is a paragraph of the standard.
            library::Error::Pkcs11(code, function) => Self::Pkcs11(
                code.into(),
                Names { function: format!("{function:?}"), code: format!("{code:?}") },
            ),
            library::Error::NotSupported | library::Error::NullFunctionPointer => {
                Self::NotSupported
            }
            _ => Self::InvalidValue,
        }
    }
}
