//! AWS's common managed policies. Of the actions that Keyward has in KMS, IAM, STS and S3, each
//! allows those that it allows in AWS. A change here changes decisions, so it needs a new
//! Region version.

use serde_json::{Value as Json, json};

const KMS_READ: &str = "kms:Describe* kms:Get* kms:List*";
const KMS_CREATE: &str = "kms:CreateAlias kms:CreateKey kms:DeleteAlias kms:GenerateRandom";
const IAM_READ: &str = "iam:Get* iam:List*";
const IAM_REPORTS: &str = "iam:GenerateCredentialReport iam:GenerateServiceLastAccessedDetails";
const IAM_SIMULATE: &str = "iam:SimulateCustomPolicy iam:SimulatePrincipalPolicy";
const OWN_USER: &str = "arn:aws:iam::*:user/${aws:username}";

/// Returns a statement that allows the actions in some lists of words.
fn allow_on(resource: impl Into<Json>, actions: &[&str]) -> Json {
    let actions: Vec<_> = actions.iter().flat_map(|list| list.split_whitespace()).collect();
    json!({"Effect": "Allow", "Action": actions, "Resource": resource.into()})
}

fn allow(actions: &[&str]) -> Json {
    allow_on("*", actions)
}

/// Returns the name of each policy, with its path, and its statements.
pub(super) fn all() -> impl Iterator<Item = (&'static str, Vec<Json>)> {
    general().into_iter().chain(of_iam()).chain(job_functions())
}

fn general() -> [(&'static str, Vec<Json>); 5] {
    [
        (
            "AWSKeyManagementServicePowerUser",
            vec![allow(&[
                KMS_CREATE,
                KMS_READ,
                "kms:TagResource kms:UntagResource iam:ListGroups iam:ListRoles iam:ListUsers",
            ])],
        ),
        (
            "ReadOnlyAccess",
            vec![allow(&[
                KMS_READ,
                IAM_READ,
                "iam:Generate* iam:Simulate* s3:Get* s3:List*",
                "sts:GetAccessKeyInfo sts:GetCallerIdentity sts:GetSessionToken",
            ])],
        ),
        (
            "SecurityAudit",
            vec![allow(&[
                KMS_READ,
                IAM_READ,
                IAM_REPORTS,
                IAM_SIMULATE,
                "sts:GetAccessKeyInfo",
                "s3:GetBucket* s3:GetEncryptionConfiguration s3:GetLifecycleConfiguration",
                "s3:GetObjectAcl s3:GetObjectTagging s3:ListAllMyBuckets s3:ListBucket",
            ])],
        ),
        (
            "PowerUserAccess",
            vec![
                json!({"Effect": "Allow", "NotAction": ["iam:*", "organizations:*", "account:*"], "Resource": "*"}),
                allow(&["iam:CreateServiceLinkedRole iam:DeleteServiceLinkedRole iam:ListRoles"]),
            ],
        ),
        ("AWSDenyAll", vec![json!({"Effect": "Deny", "Action": ["*"], "Resource": "*"})]),
    ]
}

fn of_iam() -> [(&'static str, Vec<Json>); 5] {
    [
        ("IAMReadOnlyAccess", vec![allow(&[IAM_READ, IAM_REPORTS, IAM_SIMULATE])]),
        (
            "IAMAccessAdvisorReadOnly",
            vec![allow(&[
                IAM_REPORTS,
                "iam:GetPolicy iam:GetRole iam:ListGroups iam:ListPolicies iam:ListRoles iam:ListUsers",
                "iam:GetServiceLastAccessedDetails iam:GetServiceLastAccessedDetailsWithEntities",
                "iam:GenerateOrganizationsAccessReport iam:GetOrganizationsAccessReport",
                "iam:ListPoliciesGrantingServiceAccess",
            ])],
        ),
        (
            "IAMUserChangePassword",
            vec![
                allow_on(
                    [OWN_USER, "arn:aws:iam::*:user/*/${aws:username}"],
                    &["iam:ChangePassword"],
                ),
                allow(&["iam:GetAccountPasswordPolicy"]),
            ],
        ),
        (
            "IAMUserSSHKeys",
            vec![allow_on(
                OWN_USER,
                &[
                    "iam:DeleteSSHPublicKey iam:GetSSHPublicKey iam:ListSSHPublicKeys",
                    "iam:UpdateSSHPublicKey iam:UploadSSHPublicKey",
                ],
            )],
        ),
        (
            "IAMSelfManageServiceSpecificCredentials",
            vec![allow_on(
                OWN_USER,
                &[
                    "iam:CreateServiceSpecificCredential iam:DeleteServiceSpecificCredential",
                    "iam:ListServiceSpecificCredentials iam:ResetServiceSpecificCredential",
                    "iam:UpdateServiceSpecificCredential",
                ],
            )],
        ),
    ]
}

fn job_functions() -> [(&'static str, Vec<Json>); 6] {
    [
        (
            "job-function/ViewOnlyAccess",
            vec![allow(&[
                "kms:ListKeys kms:ListResourceTags iam:GetAccountSummary iam:GetLoginProfile",
                "iam:List* s3:ListAllMyBuckets s3:ListBucket",
            ])],
        ),
        ("job-function/SupportUser", vec![allow(&[KMS_READ, IAM_READ, IAM_REPORTS, "s3:List*"])]),
        (
            "job-function/SystemAdministrator",
            vec![allow(&[
                KMS_CREATE,
                KMS_READ,
                "kms:Encrypt kms:ReEncrypt* s3:*",
                "iam:GetAccessKeyLastUsed iam:GetAccount* iam:GetGroup* iam:GetLoginProfile",
                "iam:GetPolicy* iam:GetRole* iam:GetUser* iam:ListAccessKeys iam:ListAccountAliases",
                "iam:ListAttached* iam:ListEntitiesForPolicy iam:ListGroupPolicies iam:ListGroups",
                "iam:ListGroupsForUser iam:ListInstanceProfiles* iam:ListMFADevices iam:ListPolicies",
                "iam:ListPolicyVersions iam:ListRolePolicies iam:ListRoles iam:ListSSHPublicKeys",
                "iam:ListSigningCertificates iam:ListUserPolicies iam:Simulate*",
            ])],
        ),
        (
            "job-function/DatabaseAdministrator",
            vec![allow(&[
                "kms:ListKeys iam:GetRole iam:ListRoles s3:AbortMultipartUpload s3:CreateBucket",
                "s3:DeleteObject* s3:Get* s3:List* s3:PutBucketTagging s3:PutBucketVersioning",
                "s3:PutLifecycleConfiguration s3:PutObject*",
            ])],
        ),
        (
            "job-function/DataScientist",
            vec![allow(&[
                "kms:List* iam:GetPolicy iam:GetPolicyVersion iam:GetRole iam:ListRoles",
                "s3:Abort* s3:CreateBucket s3:DeleteObject s3:Get* s3:List* s3:PutBucketTagging",
                "s3:PutObject",
            ])],
        ),
        (
            "job-function/NetworkAdministrator",
            vec![
                allow(&["s3:GetBucketLocation s3:ListBucket"]),
                allow_on("arn:aws:iam::*:role/flow-logs-*", &["iam:GetRole iam:ListRoles"]),
            ],
        ),
    ]
}
