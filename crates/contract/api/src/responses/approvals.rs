//! The responses of the two-person rule and of break-glass.

use std::collections::BTreeMap;

use super::SessionCredentials;

objects! {
    /// A request for approval. Its status is `Pending`, `Approved`, `Denied` or `Void`.
    OpenRequest {
        approval_id: String,
        requester: String,
        holders: Option<Vec<String>>,
        operation: String,
        parameters: BTreeMap<String, String>,
        status: String,
        reason: Option<String>,
        decided_by: Option<String>,
        expiration: Option<String>,
        can_review: bool,
        present_policy: Option<String>,
        void_because: Option<String>,
    }

    TwoPersonRule { operations: Vec<String>, approvers: Vec<String>, valid_seconds: u32 }

    OpenRequests {
        approvals: Vec<OpenRequest>,
        rule: Option<TwoPersonRule>,
        is_truncated: bool,
        marker: Option<String>,
    }

    /// The session of break-glass, or the keepers who have asked for it so far.
    Opening {} + if_any {
        credentials: SessionCredentials,
        arn: String,
        consents: Vec<String>,
        threshold: u8,
        consent_expiration: String,
    }

    EmergencyChange {
        time: Option<String>,
        caller: String,
        operation: String,
        resource: String,
        details: String,
    }

    /// What break-glass has changed in an account.
    Closing { account: String } + if_any { changes: Vec<EmergencyChange>, unlisted_changes: u64 }

    /// A break-glass seal. Its status is `Sealed`, `Open` or `Used`.
    Seal {
        #[serde(flatten)] changed: Closing,
        status: String,
        opened_by: Option<String>,
        reason: Option<String>,
        expiration: Option<String>,
        keepers: Vec<String>,
        threshold: Option<u8>,
        consents: Vec<String>,
        has_enough_keepers: Option<bool>,
    }

    Seals { accounts: Vec<Seal> }
}

pages! { OpenRequests.approvals: OpenRequest; }
