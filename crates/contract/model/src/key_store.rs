//! Custom key stores: their ids, types and connection states.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::ParseIdError;
use crate::key_type::{Origin, aws_enum};

const PREFIX: &str = "cks-";
const DIGITS: usize = 17;

/// The id of a custom key store: `cks-` and 17 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CustomKeyStoreId([u8; 9]);

impl CustomKeyStoreId {
    /// Creates an id from the last 68 bits of 16 random bytes.
    #[must_use]
    pub const fn from_random(random: [u8; 16]) -> Self {
        let [_, _, _, _, _, _, _, mut id @ ..] = random;
        id[0] &= 0x0f;
        Self(id)
    }

    /// Returns the id as a big-endian number.
    #[must_use]
    pub const fn bytes(&self) -> &[u8; 9] {
        &self.0
    }
}

impl fmt::Display for CustomKeyStoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.0.iter().fold(0, |number, byte| number << 8 | u128::from(*byte));
        write!(f, "{PREFIX}{number:0DIGITS$x}")
    }
}

impl fmt::Debug for CustomKeyStoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for CustomKeyStoreId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        text.strip_prefix(PREFIX)
            .filter(|digits| digits.len() == DIGITS && digits.bytes().all(is_digit))
            .and_then(|digits| u128::from_str_radix(digits, 16).ok())
            .map(|number| Self::from_random(number.to_be_bytes()))
            .ok_or(ParseIdError {
                what: "custom key store id",
                form: "cks- and 17 lower-case hexadecimal digits",
            })
    }
}

aws_enum! {
    /// What is behind a custom key store: a PKCS#11 token, or an XKS proxy.
    #[derive(Default)]
    CustomKeyStoreType {
        #[default]
        CloudHsm = "AWS_CLOUDHSM",
        External = "EXTERNAL_KEY_STORE",
    }
}

impl CustomKeyStoreType {
    /// Returns the origin of the keys in such a store.
    #[must_use]
    pub const fn origin(self) -> Origin {
        match self {
            Self::CloudHsm => Origin::CloudHsm,
            Self::External => Origin::ExternalKeyStore,
        }
    }
}

aws_enum! {
    /// Whether the keys of a custom key store may be used. It says nothing about the store's health.
    #[derive(Default)]
    ConnectionState {
        Connected = "CONNECTED",
        Connecting = "CONNECTING",
        Failed = "FAILED",
        #[default]
        Disconnected = "DISCONNECTED",
        Disconnecting = "DISCONNECTING",
    }
}

aws_enum! {
    /// Why the connection to a custom key store has failed. AWS's codes for subnets and VPC
    /// endpoints are missing, because Keyward has neither.
    ConnectionErrorCode {
        InvalidCredentials = "INVALID_CREDENTIALS",
        ClusterNotFound = "CLUSTER_NOT_FOUND",
        NetworkErrors = "NETWORK_ERRORS",
        InternalError = "INTERNAL_ERROR",
        InsufficientCloudhsmHsms = "INSUFFICIENT_CLOUDHSM_HSMS",
        UserLockedOut = "USER_LOCKED_OUT",
        UserNotFound = "USER_NOT_FOUND",
        UserLoggedIn = "USER_LOGGED_IN",
        XksProxyAccessDenied = "XKS_PROXY_ACCESS_DENIED",
        XksProxyNotReachable = "XKS_PROXY_NOT_REACHABLE",
        XksProxyInvalidResponse = "XKS_PROXY_INVALID_RESPONSE",
        XksProxyInvalidConfiguration = "XKS_PROXY_INVALID_CONFIGURATION",
        XksProxyTimedOut = "XKS_PROXY_TIMED_OUT",
        XksProxyInvalidTlsConfiguration = "XKS_PROXY_INVALID_TLS_CONFIGURATION",
    }
}

aws_enum! {
    /// How an XKS proxy is reached.
    XksConnectivity {
        PublicEndpoint = "PUBLIC_ENDPOINT",
        VpcEndpointService = "VPC_ENDPOINT_SERVICE",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_has_one_text() {
        for (byte, text) in [(0, "cks-00000000000000000"), (0xab, "cks-babababababababab")] {
            let id = CustomKeyStoreId::from_random([byte; 16]);
            assert_eq!((id.to_string().as_str(), text.parse()), (text, Ok(id)));
        }
        for digits in ["", "0", "+0000000000000000", "A0000000000000000", "000000000000000000"] {
            assert!(format!("cks-{digits}").parse::<CustomKeyStoreId>().is_err(), "{digits}");
        }
    }
}
