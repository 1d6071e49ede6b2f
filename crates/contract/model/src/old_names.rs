//! The names that RPCs had before version 0.1.0. Stored audit records still have them.

/// The old and the current name of each renamed RPC.
pub const RENAMED_RPCS: [(&str, &str); 3] = [
    ("FoundRegion", "InitializeRegion"),
    ("GetRegionCard", "GetPeerBundle"),
    ("OfferShare", "SubmitShare"),
];
