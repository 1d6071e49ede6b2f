//! Names that mean the same in every Region.

use crate::ids::NodeId;

/// The tag of the keys that `keyward tang disable` has blocked, and that `keyward tang enable` enables. The Tang
/// server's policy tests it, because a key without material cannot be disabled.
pub const TANG_BLOCK_TAG: &str = "tang-blocked";

/// The built-in policies that every Region version has.
pub const FIRST_POLICIES: &[&str] = &[
    "KeywardKeyUser",
    "KeywardKeyAdministrator",
    "KeywardDenyKeyUse",
    "KeywardAccessAuditor",
    "IAMFullAccess",
    "AmazonS3FullAccess",
    "AmazonS3ReadOnlyAccess",
    "AdministratorAccess",
];

/// The built-in policies that came later, with their paths. An account may have an older policy of
/// the same name.
pub const LATER_POLICIES: &[&str] = &[
    "AWSKeyManagementServicePowerUser",
    "ReadOnlyAccess",
    "SecurityAudit",
    "PowerUserAccess",
    "AWSDenyAll",
    "IAMReadOnlyAccess",
    "IAMAccessAdvisorReadOnly",
    "IAMUserChangePassword",
    "IAMUserSSHKeys",
    "IAMSelfManageServiceSpecificCredentials",
    "job-function/ViewOnlyAccess",
    "job-function/SupportUser",
    "job-function/SystemAdministrator",
    "job-function/DatabaseAdministrator",
    "job-function/DataScientist",
    "job-function/NetworkAdministrator",
    "KeywardAuditor",
];

/// What precedes the node id in the ARN of the operator that a restore creates.
pub const RESTORE_OPERATOR_PREFIX: &str = ":user/operator-";

/// The node ids of a restored Region start at least this far above those in the backup. Nodes may
/// have joined after the backup, and no id may be used twice.
pub const RESTORED_NODE_DISTANCE: u64 = 1000;

/// Returns the node of the restore that has created this operator.
#[must_use]
pub fn node_in(arn: &str) -> Option<NodeId> {
    arn.split_once(RESTORE_OPERATOR_PREFIX)?
        .1
        .parse()
        .ok()
        .filter(|node| *node >= RESTORED_NODE_DISTANCE)
}

/// Returns whether an operator has the kind of name that a restore gives.
#[must_use]
pub fn is_operator_of_restore(arn: &str) -> bool {
    node_in(arn).is_some()
}
