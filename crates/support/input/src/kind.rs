//! The kinds of files, and their size limits.

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// A kind of file. The limit counts the bytes of the file, so it leaves room for UTF-16 and for
/// surrounding text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// The name in messages and in the manual.
    pub(crate) name: &'static str,
    /// The maximum size of the file.
    pub bytes_max: usize,
}

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident: $name:literal, $bytes_max:expr;)*) => {
        impl Kind {
            $($(#[$doc])* pub const $kind: Self = Self { name: $name, bytes_max: $bytes_max };)*
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$kind),*];
        }
    };
}

kinds! {
    /// The configuration of a node or of the S3 server, the record of roots, or a drill.
    CONFIGURATION: "configuration", MIB;
    /// A policy document.
    POLICY: "policy", 256 * KIB;
    /// Certificates, keys or a signing request.
    PEM: "certificate or key", MIB;
    /// The public keys of an issuer of tokens.
    KEY_SET: "key set", 128 * KIB;
    /// Key material to import.
    MATERIAL: "key material", 64 * KIB;
    /// A passphrase, a PIN, or a secret of the S3 server.
    SECRET: "secret", 16 * KIB;
    /// The file of a passphrase root or of a Shamir root.
    ROOT_PARAMETERS: "root parameters", 4 * KIB;
    /// An invitation, a peer bundle or a share.
    TOKEN: "invitation, bundle or share", 256 * KIB;
    /// The token of an OpenID Connect issuer.
    WEB_IDENTITY_TOKEN: "web identity token", 64 * KIB;
    /// A ciphertext, a signature or a MAC.
    DIGITS: "ciphertext, signature or MAC", 64 * KIB;
    /// A plaintext, or a message to sign.
    MESSAGE: "plaintext or message", 4 * KIB;
    /// Saved audit heads, or the report of a drill.
    REPORT: "report", 16 * MIB;
    /// A log of calls in UTF-16. Others are streamed.
    WIDE_LOG: "log in UTF-16", 256 * MIB;
    /// The calls that a drill has recorded.
    HISTORY: "drill history", 1024 * MIB;
}

impl Kind {
    /// Returns the limit, with its unit.
    pub(crate) fn limit(self) -> String {
        match self.bytes_max {
            bytes if bytes >= MIB => format!("{} MiB", bytes / MIB),
            bytes if bytes > 4 * KIB => format!("{} KiB", bytes / KIB),
            bytes => format!("{bytes} bytes"),
        }
    }
}
