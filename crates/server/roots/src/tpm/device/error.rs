//! The errors of this crate. Each names its cause and a fix.

use thiserror::Error;

/// A TPM is unreachable, or does not do what was asked.
#[derive(Debug, Error)]
pub enum TpmError {
    /// The device or the socket failed.
    #[error("{0}: check that the TPM exists or swtpm runs, and that this user may use it")]
    Io(#[from] std::io::Error),
    /// The path is something else than a TPM.
    #[error("it is neither a TPM device nor a socket: name one such as /dev/tpmrm0")]
    NotATpm,
    /// The TPM did not respond in time.
    #[error("it did not respond in time: check that it works, and that no other program blocks it")]
    Timeout,
    /// The response does not have the form that the specification gives it.
    #[error("its response is malformed: check that it is a TPM 2.0")]
    Malformed,
    /// The HMAC of a response is wrong.
    #[error("its response was altered on the way: check the hardware")]
    Altered,
    /// The TPM's storage key is not the one that sealed the secret.
    #[error(
        "it is another TPM than the one that sealed the root, or was cleared: use the original \
         TPM, or replace the root"
    )]
    OtherTpm,
    /// The TPM rejects the sealed object, although it has the right storage key.
    #[error("the sealed key is damaged: restore the root's file from a backup")]
    Damaged,
    /// The PCRs have other values than when the secret was sealed.
    #[error(
        "one of the PCRs {0:?} has changed since the root was created: boot the earlier firmware \
         and software, or replace the root"
    )]
    PcrsChanged(Vec<u8>),
    /// The TPM does not have this PCR.
    #[error("it has no PCR {0} for SHA-256: choose from 0 to 23, and enable that bank")]
    NoSuchPcr(u8),
    /// The password of the owner hierarchy is wrong or missing.
    #[error(
        "it rejects the owner password: put the right one into owner_password_file. If this root has worked without one, its storage key at 0x81000001 may have been evicted"
    )]
    OwnerPassword,
    /// The secret is empty or too long.
    #[error("a TPM seals 1 to 128 bytes")]
    SecretLength,
    /// Another error of the TPM.
    #[error("{command} fails with code {code:#x}: {}", advice(*code))]
    Rejected {
        /// The name of the command.
        command: &'static str,
        /// The response code.
        code: u32,
    },
    /// The cryptographic library failed on valid inputs.
    #[error("the crypto provider failed")]
    Crypto,
}

/// Response codes (Part 2, section 6.6).
pub(crate) mod rc {
    pub const HIERARCHY: u32 = 0x085;
    pub const POLICY_FAIL: u32 = 0x09d;
    pub const BAD_AUTH: u32 = 0x0a2;
    pub const INITIALIZE: u32 = 0x100;
    pub const PCR_CHANGED: u32 = 0x128;
    /// No room for another object or session.
    pub const FULL: [u32; 3] = [0x902, 0x903, 0x905];
    /// Yielded, testing and retry: the same command will succeed later.
    pub const AGAIN: [u32; 3] = [0x908, 0x90a, 0x922];

    /// Returns whether a code blames a handle, a session or a parameter.
    pub const fn is_about_input(code: u32) -> bool {
        code & 0x80 != 0
    }

    /// Returns a code without the position of what it blames.
    pub const fn plain(code: u32) -> u32 {
        if is_about_input(code) { code & 0xbf } else { code }
    }
}

fn advice(code: u32) -> &'static str {
    match rc::plain(code) {
        rc::INITIALIZE => {
            "the TPM was not started; swtpm needs --flags not-need-init,startup-clear"
        }
        rc::HIERARCHY => "enable the TPM's storage hierarchy in the firmware",
        code if rc::FULL.contains(&code) => "the TPM is full; use /dev/tpmrm0, which makes room",
        _ => "`tpm2_rc_decode` explains it",
    }
}

impl TpmError {
    /// Returns the TPM's response code, without the position of what it blames.
    pub(crate) const fn code(&self) -> Option<u32> {
        match self {
            Self::Rejected { code, .. } => Some(rc::plain(*code)),
            _ => None,
        }
    }
}

impl From<aws_lc_rs::error::Unspecified> for TpmError {
    fn from(_: aws_lc_rs::error::Unspecified) -> Self {
        Self::Crypto
    }
}
