//! The states of a Region in which keys can be lost, or used by others (`docs/govern/risks.md`).

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A state that no command enters without a flag, and that fails `cluster status --check` until an operator has
/// accepted it. It is stored by position, so a new one goes at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Risk {
    /// A member has a root in a file.
    RootInFile,
    /// The Region has no recovery key.
    NoRecoveryKey,
    /// The backup rule is off.
    NoBackupRule,
    /// A link is wide. Its subject is the other Region.
    WideLink,
    /// A link was wide, and access keys of that time still exist. Its subject is the other Region.
    ExposedAccessKeys,
    /// An outside CA is from before Region version 19. Its subject is the CA's fingerprint.
    OpenAuthority,
    /// The two-person rule is on, and lacks one of its groups.
    PartialApproval,
    /// The only stores that jobs write to would be lost with the Region.
    DependentStore,
    /// A service has no limits. Its subject is the service's name.
    UnrestrictedService,
    /// Break-glass of an account opens with shares.
    BreakGlassShares,
    /// A service has limits, but no name for the encryption context. Its subject is the service's name.
    AnyContextService,
    /// The Region has replaced its CA since the recovery key was set.
    OutdatedRecoveryKey,
    /// The Region has links, and has replaced its CA since it made its key for them.
    ExposedLinkKey,
    /// The Region has replaced its CA since it made the keys of the KMIP port.
    ExposedKmipCertificate,
}

/// What people are told about a risk.
#[derive(Clone, Copy, Debug)]
pub struct RiskTexts {
    /// Its name in commands and on the wire.
    pub name: &'static str,
    /// What can happen.
    pub danger: &'static str,
    /// How to avoid or end it.
    pub safe_way: &'static str,
    /// The flag with which a command enters it. Without one, only the past leads to it.
    pub flag: Option<&'static str>,
}

impl Risk {
    /// All risks.
    pub const ALL: [Self; 14] = [
        Self::RootInFile,
        Self::NoRecoveryKey,
        Self::NoBackupRule,
        Self::WideLink,
        Self::ExposedAccessKeys,
        Self::OpenAuthority,
        Self::PartialApproval,
        Self::DependentStore,
        Self::UnrestrictedService,
        Self::BreakGlassShares,
        Self::AnyContextService,
        Self::OutdatedRecoveryKey,
        Self::ExposedLinkKey,
        Self::ExposedKmipCertificate,
    ];

    /// Returns its name, and what people are told about it.
    #[must_use]
    pub const fn texts(self) -> RiskTexts {
        match self {
            Self::RootInFile => RiskTexts {
                name: "root-in-file",
                danger: "with a root in a file, whoever has that node's disk has every key",
                safe_way: "use roots of another kind, as `keyward root move-to-peers` makes them",
                flag: Some("--root-in-file"),
            },
            Self::NoRecoveryKey => RiskTexts {
                name: "no-recovery-key",
                danger: "without a recovery key, no backup opens once the nodes are lost",
                safe_way: "create a key with `keyward recovery-key create`, and set it with `keyward recovery-key set`",
                flag: Some("--keys-may-be-lost"),
            },
            Self::NoBackupRule => RiskTexts {
                name: "no-backup-rule",
                danger: "without the backup rule, keys are used before a backup has them, and can be lost",
                safe_way: "run `keyward backup run --follow`, and keep the rule on (`keyward backup rule enable`)",
                flag: Some("--keys-may-be-lost"),
            },
            Self::WideLink => RiskTexts {
                name: "wide-link",
                danger: "over a wide link, the other Region can use the keys of every account, and gets the secrets of access keys",
                safe_way: "name its accounts with --accounts, in `keyward region add` or `keyward region trust`",
                flag: Some("--wide"),
            },
            Self::ExposedAccessKeys => RiskTexts {
                name: "exposed-access-keys",
                danger: "a Region whose link was wide knows the secrets of access keys that still exist",
                safe_way: "replace the access keys that `keyward risk list` shows",
                flag: None,
            },
            Self::OpenAuthority => RiskTexts {
                name: "open-authority",
                danger: "an outside CA from before Region version 19 can pass as every principal of that time, also as an operator",
                safe_way: "run `keyward authority remove`, and add the CA again",
                flag: None,
            },
            Self::PartialApproval => RiskTexts {
                name: "partial-approval",
                danger: "with a two-person rule that lacks Destruction, Access, Resealing or Restore, one person can still read or destroy a key",
                safe_way: "run `keyward approval require` without names, or name all four groups",
                flag: Some("--allow-gaps"),
            },
            Self::DependentStore => RiskTexts {
                name: "dependent-store",
                danger: "a backup store on a node's disk, or in the Region's own S3 server, is lost with the Region",
                safe_way: "give `keyward backup run` a store on another machine, or in another S3 service",
                flag: Some("--keys-may-be-lost"),
            },
            Self::UnrestrictedService => RiskTexts {
                name: "unrestricted-service",
                danger: "a service without limits can do all that its callers may do in KMS, and create grants that outlive its session",
                safe_way: "pass --context-name to `keyward service restrict`",
                flag: Some("--unrestricted"),
            },
            Self::BreakGlassShares => RiskTexts {
                name: "break-glass-shares",
                danger: "whoever seals break-glass with shares sees them all, and can keep a copy that opens it",
                safe_way: "name keepers with `keyward break-glass seal --keeper`",
                flag: Some("--sealer-sees-shares"),
            },
            Self::AnyContextService => RiskTexts {
                name: "any-context-service",
                danger: "a service without a context name can use its callers' keys on data that is not its own",
                safe_way: "pass --context-name to `keyward service register` or `keyward service restrict`; that of S3 is aws:s3:arn",
                flag: Some("--any-context"),
            },
            Self::OutdatedRecoveryKey => RiskTexts {
                name: "outdated-recovery-key",
                danger: "a node that was removed since the recovery key was set can forge a snapshot for that key",
                safe_way: "create a new key with `keyward recovery-key create`, and set it with `keyward recovery-key set`",
                flag: None,
            },
            Self::ExposedLinkKey => RiskTexts {
                name: "exposed-link-key",
                danger: "a removed node knows the Region's key for links, with which it may pose as this Region to linked ones",
                safe_way: "run `keyward secrets replace`",
                flag: None,
            },
            Self::ExposedKmipCertificate => RiskTexts {
                name: "exposed-kmip-certificate",
                danger: "somebody outside the Region may have the keys of the KMIP port, and can pose as it",
                safe_way: "run `keyward kmip certificate replace`",
                flag: None,
            },
        }
    }

    /// Returns its name in commands and on the wire.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.texts().name
    }
}

impl fmt::Display for Risk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Risk {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let names = || Self::ALL.map(Self::name).join(", ");
        let found = Self::ALL.into_iter().find(|risk| risk.name() == name);
        found.ok_or_else(|| format!("no risk has that name: use one of {}", names()))
    }
}
