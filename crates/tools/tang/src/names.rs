//! The aliases that lead from a URL to a key.
//!
//! Each key has the alias `alias/tang/NAME/THUMBPRINT`. The two advertised ones also have `alias/tang/NAME/exchange`
//! and `alias/tang/NAME/sign`. So the server needs no list of keys, and the audit trail shows the name of each unlock.

use std::fmt;
use std::str::FromStr;

/// The prefix of the aliases of all Tang keys.
pub const ALIAS_PREFIX: &str = "alias/tang/";

/// The name of a machine or a group, which is the first part of its URL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(String);

impl Name {
    /// Returns the alias that ends with a thumbprint, or with the name of a [`Role`].
    #[must_use]
    pub fn alias(&self, end: &str) -> String {
        format!("{ALIAS_PREFIX}{self}/{end}")
    }

    /// Returns the name in such an alias, and its end.
    #[must_use]
    pub fn in_alias(alias: &str) -> Option<(Self, &str)> {
        let (name, end) = alias.strip_prefix(ALIAS_PREFIX)?.split_once('/')?;
        Some((name.parse().ok()?, end))
    }
}

impl FromStr for Name {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_allowed =
            |it: u8| it.is_ascii_lowercase() || it.is_ascii_digit() || b"-_".contains(&it);
        match text {
            "adv" | "rec" => Err("Tang's URLs use this word: choose another name"),
            _ if (1..=63).contains(&text.len()) && text.bytes().all(is_allowed) => {
                Ok(Self(text.to_owned()))
            }
            _ => Err("a name has 1 to 63 lower-case letters, digits, - and _"),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// What a key does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Volumes are bound to it.
    Exchange,
    /// It signs the advertisement.
    Sign,
}

impl Role {
    /// Both roles.
    pub const ALL: [Self; 2] = [Self::Exchange, Self::Sign];

    /// Returns the suffix of the advertised key's alias.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Exchange => "exchange",
            Self::Sign => "sign",
        }
    }

    /// Returns the key usage in KMS.
    #[must_use]
    pub const fn usage(self) -> &'static str {
        match self {
            Self::Exchange => "KEY_AGREEMENT",
            Self::Sign => "SIGN_VERIFY",
        }
    }
}
