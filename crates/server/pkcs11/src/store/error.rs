//! The fault behind each error of a module (PKCS#11 3.1, section 5.1).

use keyward_key_store::{Fault, StoreError};

use crate::module::{Error, RvError};

pub(super) fn logged_out() -> StoreError {
    StoreError::new(Fault::LoggedOut, "the login to the token has ended")
}

pub(super) fn invalid_response(what: &str) -> StoreError {
    StoreError::new(Fault::InvalidResponse, format!("the token returned {what}"))
}

pub(super) fn store_error(error: Error) -> StoreError {
    let detail = match &error {
        Error::Pkcs11(_, names) => format!("C_{} failed with {}", names.function, names.code),
        other => format!("the call to the token failed: {other}"),
    };
    StoreError::new(fault(&error), detail)
}

pub(crate) fn fault(error: &Error) -> Fault {
    use RvError as E;
    let code = match error {
        Error::Pkcs11(code, _) => code,
        Error::NotSupported => return Fault::Unsupported,
        Error::InvalidValue => return Fault::InvalidResponse,
        Error::NotLoaded(_) => return Fault::Configuration,
        Error::NotInitialized(_) | Error::Ended(_) => return Fault::LoggedOut,
    };
    match code {
        E::DeviceRemoved | E::TokenNotPresent | E::TokenNotRecognized | E::SlotIdInvalid => {
            Fault::Unreachable
        }
        // A session that is stuck in an operation is as useless as one that is closed.
        E::SessionClosed
        | E::SessionHandleInvalid
        | E::UserNotLoggedIn
        | E::CryptokiNotInitialized
        | E::OperationActive => Fault::LoggedOut,
        E::PinIncorrect | E::PinInvalid | E::PinLenRange | E::PinExpired => Fault::Credentials,
        E::PinLocked => Fault::LockedOut,
        E::UserPinNotInitialized | E::UserTypeInvalid => Fault::NoUser,
        E::UserAlreadyLoggedIn | E::UserAnotherAlreadyLoggedIn | E::UserTooManyTypes => {
            Fault::LoggedIn
        }
        E::SessionCount => Fault::Busy,
        E::TokenWriteProtected | E::SessionReadOnly => Fault::Configuration,
        E::ObjectHandleInvalid | E::KeyHandleInvalid => Fault::KeyNotFound,
        E::KeyFunctionNotPermitted | E::KeyTypeInconsistent | E::ActionProhibited => {
            Fault::KeyUnusable
        }
        E::MechanismInvalid
        | E::MechanismParamInvalid
        | E::FunctionNotSupported
        | E::CurveNotSupported
        | E::DomainParamsInvalid
        | E::KeySizeRange
        | E::DataLenRange
        | E::TemplateIncomplete
        | E::TemplateInconsistent
        | E::AttributeTypeInvalid
        | E::AttributeValueInvalid
        | E::AttributeReadOnly
        | E::RandomNoRng => Fault::Unsupported,
        E::EncryptedDataInvalid | E::EncryptedDataLenRange => Fault::InvalidCiphertext,
        _ => Fault::Internal,
    }
}
