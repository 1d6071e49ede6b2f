//! What each RPC declares about the guards that it passes. `proto/keyward/options.proto` explains each value.

#![allow(missing_docs)]

/// When the two-person rule guards an RPC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Approval {
    Never,
    IfNamed,
    Always,
    InDestruction,
    InAccess,
    InResealing,
    InRestore,
    IfOfOtherOperator,
    IfOperatorNeedsAuthority,
    IfItActivates,
    IfItOffersToken,
}

impl Approval {
    /// The groups, with their names in a rule.
    pub const GROUPS: [(Self, &str); 4] = [
        (Self::InDestruction, "Destruction"),
        (Self::InAccess, "Access"),
        (Self::InResealing, "Resealing"),
        (Self::InRestore, "Restore"),
    ];

    /// Returns whether a rule with these names lets one person read or destroy a key.
    pub fn leaves_gaps<'a>(names: impl Iterator<Item = &'a String> + Clone) -> bool {
        !Self::GROUPS.iter().all(|(_, group)| names.clone().any(|name| name == group))
    }
}

/// Whether a rehearsal serves an RPC, or why it does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rehearsal {
    Served,
    LeavesTheNode,
    ContactsAStore,
    ContactsARegion,
    ContactsAnIssuer,
}

/// The links over which a principal of another Region can call an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reach {
    AllLinks,
    WideLinks,
}

include!(concat!(env!("OUT_DIR"), "/subjects.rs"));
