//! The names that RPCs had before version 0.1.0.

/// The old and the current name of each renamed RPC. Its service and the wire format of its
/// messages have not changed.
pub const RENAMED_RPCS: [(&str, &str); 3] = [
    ("FoundRegion", "InitializeRegion"),
    ("GetRegionCard", "GetPeerBundle"),
    ("OfferShare", "SubmitShare"),
];
