//! The answers to questions about access. `grounds` has the typed form of each finding or reason
//! beside it. A `group` of actions is `use`, `manage` or `read`.

use std::collections::BTreeMap;

use keyward_model::ground::Ground;

use crate::request_review::{Assumers, Warning};

objects! {
    /// The parameters with which SimulateRequest repeats a decision.
    Simulation {
        principal: String,
        action_name: String,
        context: BTreeMap<String, String>,
    } + if_any { key_id: String, resource_arn: String }

    ExplainedCall {
        request_id: String,
        time: String,
        principal: Option<String>,
        operation: String,
        resources: Vec<String>,
        outcome: String,
        message: Option<String>,
        findings: Vec<String>,
        remedy: String,
    } + if_any { issuer: String, subject: String, simulation: Option<Simulation>, reason: String, reason_subject: String, grounds: Vec<Ground> }

    Simulated {
        allowed: bool,
        principal: String,
        action: String,
        resource: String,
        findings: Vec<String>,
        grounds: Vec<Ground>,
        remedy: String,
    } + if_any { issuer: String, subject: String, audience: String }

    /// A subject of tokens that can become a role, maybe through another.
    AbleSubject {
        issuer: String,
        provider: String,
        subject: String,
        is_pattern: bool,
        conditional: bool,
        via: Option<String>,
    }

    AblePrincipal {
        arn: String,
        conditional: bool,
        findings: Vec<String>,
        assumable_by: Vec<String>,
        web_identities: Vec<AbleSubject>,
        has_more_web_identities: bool,
    }

    /// The principals that can take an action on a key. Only the last page says who can change the
    /// policy.
    AblePrincipals {
        key_arn: String,
        key_state: String,
        action: String,
        principals: Vec<AblePrincipal>,
        can_change_policy: Option<Vec<String>>,
        not_included: Option<String>,
        marker: Option<String>,
    }

    Warnings { warnings: Vec<Warning> } + if_any { marker: String }

    OwnPermission { allowed: bool, needs_approval: bool, reason: String }

    OwnPermissions {
        arn: String,
        account: String,
        region: String,
        is_operator: bool,
        time: Option<String>,
        permissions: BTreeMap<String, OwnPermission>,
    }

    AllowedAction { action: String, group: String, conditional: bool } + if_any { unused: bool }

    MadeCalls {
        operation: String,
        group: String,
        calls: u64,
        succeeded: u64,
        denied: u64,
        last_hour: Option<String>,
        last_denied_hour: Option<String>,
    }

    /// `calls_of` is `role` or `account` if usage does not tell this principal's calls from others.
    AccessRow {
        arn: String,
        can: Vec<AllowedAction>,
        reasons: Vec<String>,
        grounds: Vec<Ground>,
        assumable: bool,
        did: Vec<MadeCalls>,
        calls_of: Option<String>,
    } + if_any {
        can_change_policy: bool,
        assumable_by: Vec<String>,
        trusted_tokens: Vec<String>,
        has_more_assumers: bool,
    }

    KeyAccess {
        key_arn: String,
        key_state: Option<String>,
        principals: Vec<AccessRow>,
        marker: Option<String>,
        searched: f64,
        access_hidden: bool,
        usage_hidden: bool,
        since: Option<String>,
        not_covered: Vec<String>,
        not_included: Option<String>,
    }

    GainedAction { action: String, conditional: bool }

    LostAction { action: String, last_hour: Option<String> }

    AccessChange {
        arn: String,
        gains: Vec<GainedAction>,
        loses: Vec<LostAction>,
        narrowed: Vec<String>,
        widened: Vec<String>,
        changed: Vec<String>,
        last_hours: BTreeMap<String, String>,
        calls_of: Option<String>,
    } + if_any { assumers: Assumers }

    Preview {
        key_arn: String,
        changes: Vec<AccessChange>,
        marker: Option<String>,
        searched: f64,
        locks_out: bool,
        locks_out_caller: Option<bool>,
        usage_hidden: bool,
        since: Option<String>,
        not_covered: Vec<String>,
    }
}

pages! {
    AblePrincipals.principals: AblePrincipal;
    Warnings.warnings: Warning;
    KeyAccess.principals: AccessRow;
    Preview.changes: AccessChange;
}
