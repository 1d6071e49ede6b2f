//! Limits and defaults of calls and of stored objects. "AWS" marks values of AWS KMS. Other crates
//! have further limits, for example of quotas and connections.

use std::time::Duration;

/// Maximum size of a plaintext in Encrypt, in bytes (AWS: 1 to 4096).
pub const PLAINTEXT_BYTES_MAX: usize = 4096;
/// Maximum size of a ciphertext blob, in bytes (AWS: 1 to 6144).
pub const CIPHERTEXT_BYTES_MAX: usize = 6144;
/// Maximum size of the encoded encryption context, in bytes. AWS documents no limit, but requires
/// external key stores to accept 8192 bytes.
pub const ENCRYPTION_CONTEXT_BYTES_MAX: usize = 8192;
/// Maximum length of a `KeyId` parameter, in characters (AWS: 1 to 2048).
pub const KEY_ID_CHARS_MAX: usize = 2048;
/// Maximum number of tags of a key (AWS: 50).
pub const TAGS_PER_KEY_MAX: usize = 50;
/// Maximum number of aliases of a key (AWS: 50).
pub const ALIASES_PER_KEY_MAX: u32 = 50;
/// Maximum number of keys of an account in a Region. AWS allows 100,000 by default, and more on
/// request. A node's memory holds far more, so this limit is ten times AWS's default.
pub const KEYS_PER_ACCOUNT_MAX: u32 = 1_000_000;
/// Maximum number of custom key stores of an account in a Region (AWS: 10).
pub const KEY_STORES_PER_ACCOUNT_MAX: usize = 10;
/// Default budget of an account: the estimated memory of its rows on each node, in bytes. Changing
/// a default budget needs a Region version.
pub const ACCOUNT_BUDGET_BYTES_DEFAULT: u64 = 256 << 20;
/// Default budget of all accounts together, in bytes: room for ten million keys.
pub const REGION_BUDGET_BYTES_DEFAULT: u64 = 12 << 30;
/// The budgets that an operator can set, in bytes.
pub const BUDGET_BYTES: std::ops::RangeInclusive<u64> = (1 << 20)..=(1 << 40);
/// Maximum number of budgets that operators set. They are all in one row.
pub const BUDGETS_MAX: usize = 10_000;
/// Maximum number of on-demand rotations of a key (AWS: 25).
pub const ON_DEMAND_ROTATIONS_MAX: u32 = 25;
/// Default waiting period before deletion, in days (AWS: 30).
pub const PENDING_WINDOW_DAYS_DEFAULT: i32 = 30;
/// Default rotation period, in days (AWS: 365).
pub const ROTATION_PERIOD_DAYS_DEFAULT: i32 = 365;
/// An on-demand rotation is rejected if an automatic rotation is due within this time (AWS: 20
/// minutes).
pub const ROTATION_CONFLICT_WINDOW_MS: i64 = 20 * 60 * 1000;
/// Validity of an import token, in days (AWS: 24 hours).
pub const IMPORT_TOKEN_DAYS: u32 = 1;
/// Maximum validity of imported key material that expires, in days (AWS: 365).
pub const IMPORTED_MATERIAL_DAYS_MAX: u32 = 365;
/// Maximum number of principals of a Region. Every node holds them in memory.
pub const PRINCIPALS_MAX: usize = 100_000;
/// Maximum number of outside certificate authorities that a Region trusts. If no Region issued a
/// caller's certificate, a node tries these authorities one after the other.
pub const AUTHORITIES_MAX: usize = 32;
/// Maximum size of an authority's certificate, in bytes. Every node holds these certificates in
/// memory.
pub const AUTHORITY_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of replaced authorities that are kept of one Region. Each one makes every TLS
/// handshake longer.
pub const FORMER_AUTHORITIES_MAX: usize = 16;
/// Maximum number of quotas: two for each of [`PRINCIPALS_MAX`] principals.
pub const QUOTAS_MAX: usize = 200_000;
/// Maximum number of certificates of a principal, including revoked ones. They are all in the
/// principal's row, which every change writes as a whole.
pub const CERTIFICATES_PER_PRINCIPAL_MAX: usize = 100;
/// Maximum number of access keys of a principal (AWS IAM: 2). Two are enough to replace one without
/// an interruption.
pub const ACCESS_KEYS_PER_PRINCIPAL_MAX: usize = 2;
/// Maximum size of any policy, in bytes (AWS, for key policies: 32,768).
pub const POLICY_BYTES_MAX: usize = 32_768;
/// Maximum size of a managed policy, in characters without white space (AWS: 6,144).
pub const MANAGED_POLICY_CHARS_MAX: usize = 6144;
/// Maximum size of a trust policy, in characters without white space (AWS: up to 4,096).
pub const TRUST_POLICY_CHARS_MAX: usize = 4096;
/// Maximum size of a session policy, in characters without white space (AWS: 2,048).
pub const SESSION_POLICY_CHARS_MAX: usize = 2048;
/// Maximum number of managed policies of a user, group or role (AWS: up to 20).
pub const ATTACHED_POLICIES_MAX: usize = 20;
/// Maximum number of groups of a user (AWS: 10).
pub const GROUPS_PER_USER_MAX: usize = 10;
/// Maximum number of versions of a managed policy (AWS: 5).
pub const POLICY_VERSIONS_MAX: usize = 5;
/// Maximum number of tags of an IAM entity or a session (AWS: 50).
pub const TAGS_PER_ENTITY_MAX: usize = 50;
/// Maximum number of IAM entities of one kind in an account (AWS: 5,000 users).
pub const ENTITIES_PER_ACCOUNT_MAX: usize = 5000;
/// Maximum number of IAM entities that a Region creates, including deleted ones.
pub const ENTITIES_MAX: usize = 200_000;
/// Maximum size of a stored IAM entity, in bytes.
pub const ENTITY_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of grants of a key (AWS: 50,000).
pub const GRANTS_PER_KEY_MAX: usize = 50_000;
/// Maximum number of stored sessions that a Region has issued.
pub const SESSIONS_MAX: usize = 100_000;
/// Maximum number of stored sessions that the principals of one account have begun.
pub const SESSIONS_PER_ACCOUNT_MAX: usize = 25_000;
/// Maximum number of stored sessions that one principal has begun.
pub const SESSIONS_PER_PRINCIPAL_MAX: usize = 10_000;
/// Maximum number of calls of IAM and STS in a second, for each principal on each node. A burst
/// can have five times as many.
pub const ACTIONS_PER_SECOND_MAX: u64 = 200;
/// Maximum number of open approvals of a principal.
pub const APPROVALS_PER_PRINCIPAL_MAX: usize = 20;
/// Maximum number of open approvals of an account. Operators can exceed it.
pub const APPROVALS_PER_ACCOUNT_MAX: usize = 100;
/// Validity of a certificate, in days. 397 days was the usual maximum of public authorities until
/// 2026.
pub const CERTIFICATE_DAYS: std::ops::RangeInclusive<u32> = 1..=397;
/// Default validity of a certificate, in days.
pub const CERTIFICATE_DAYS_DEFAULT: u32 = 90;
/// How long the outcome of a command is retained, so that a retry gets the first outcome.
pub const OUTCOME_KEPT_MS: i64 = 10 * 60 * 1000;
/// Maximum number of retained outcomes. The oldest are dropped first. At 1,000 commands a second
/// this covers 100 seconds. So it covers every retry that can still be in progress, because a call
/// takes at most [`CALL_TIMEOUT_MAX`].
pub const OUTCOMES_KEPT_MAX: usize = 100_000;
/// For how long after a change its retry is recognized, in Region time. This and the three limits
/// of receipts decide what a command does, so changing one needs a Region version.
pub const RETRY_WINDOW_MS: i64 = 15 * 60 * 1000;
/// Memory for the receipts of one account. Beyond it, the account loses its oldest receipts.
pub const RECEIPT_BYTES_PER_ACCOUNT_MAX: u64 = 32 << 20;
/// While all receipts take more memory than this, each account that makes a change keeps only
/// [`RECEIPT_BYTES_PER_ACCOUNT_MIN`].
pub const RECEIPT_BYTES_PER_REGION_MAX: u64 = 128 << 20;
/// Memory for receipts that each account has, whatever the others do.
pub const RECEIPT_BYTES_PER_ACCOUNT_MIN: u64 = 1 << 20;
/// The request header with the id that a client sends with all attempts of a call.
pub const INVOCATION_ID_HEADER: &str = "amz-sdk-invocation-id";
/// The header in which a response to an operator or a backup job lists the addresses of the members.
pub const MEMBERS_HEADER: &str = "keyward-members";
/// The header of gRPC responses to actions that has the window for retries, in seconds. The client
/// of 0.20.0 retries a change only if it sees this.
pub const RETRY_WINDOW_HEADER: &str = "keyward-retry-window";
/// The header with which a request to the AWS port asks for the messages of gRPC.
pub const ENCODING_HEADER: &str = "keyward-encoding";
/// The header that names the node's Region in the response to such a request.
pub const REGION_HEADER: &str = "keyward-region";
/// Timeout of a call that names none.
pub const CALL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Maximum timeout of a call. A longer one is reduced to this.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Returns how long a node may work for a caller that waits for `timeout`. In the rest, an error that
/// names the cause can still reach the caller, also over a slow link.
#[must_use]
pub fn working_time(timeout: Duration) -> Duration {
    timeout - (timeout / 20).min(Duration::from_secs(1))
}

/// Maximum number of calls in flight on one node. The node rejects more calls immediately.
pub const CALLS_IN_FLIGHT_MAX: usize = 4096;
/// Maximum number of WaitForChange calls in flight on one node. This limit is separate, so that
/// calls that wait do not use up the limit of other calls.
pub const WAITS_IN_FLIGHT_MAX: usize = 256;
/// Maximum number of rejected calls on a connection whose certificate is no longer accepted. After
/// that many, the server closes the connection.
pub const REJECTED_CALLS_PER_CONNECTION_MAX: u32 = 100;
/// Maximum size of the error message in an audit record, in bytes.
pub const RECORDED_MESSAGE_BYTES_MAX: usize = 1024;
/// Maximum size of a gRPC request, in bytes. The largest valid request (50 tags, an encryption
/// context of 8 KiB, and a description of 8192 four-byte characters) is well below it.
pub const REQUEST_BYTES_MAX: usize = 256 * 1024;

/// Default and maximum page size of a listing. The values are AWS's unless stated otherwise.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    /// The page size if `Limit` is absent.
    pub default: usize,
    /// The maximum page size.
    pub max: usize,
}

/// Page size of ListKeys and ListKeyRotations.
pub const PAGE_KEYS: PageSize = PageSize { default: 100, max: 1000 };
/// Page size of ListObjects.
pub const PAGE_OBJECTS: PageSize = PageSize { default: 100, max: 100 };
/// The same with `IdsOnly`.
pub const PAGE_OBJECT_IDS: PageSize = PageSize { default: 1000, max: 10_000 };
/// Page size of ListAliases.
pub const PAGE_ALIASES: PageSize = PageSize { default: 50, max: 100 };
/// Page size of ListGrants and ListRetirableGrants.
pub const PAGE_GRANTS: PageSize = PageSize { default: 50, max: 100 };
/// Page size of ListResourceTags.
pub const PAGE_TAGS: PageSize = PageSize { default: 50, max: 50 };
/// Page size of DescribeCustomKeyStores. AWS publishes no default.
pub const PAGE_KEY_STORES: PageSize = PageSize { default: 100, max: 1000 };
/// Page size of ListPrincipals and ListAccessKeys (specific to Keyward).
pub const PAGE_PRINCIPALS: PageSize = PageSize { default: 100, max: 1000 };

/// The largest tolerated offset of a wall clock from the median, in milliseconds. A leader with a
/// larger one transfers leadership, and a node with a larger one may not join.
pub const CLOCK_OFFSET_MAX_MS: i64 = 10_000;
/// A clock that is further from the median needs attention: half of what a Region tolerates.
pub const CLOCK_OFFSET_WARNING_MS: i64 = CLOCK_OFFSET_MAX_MS / 2;

/// The most active fault rules of a Region.
pub const FAULT_RULES_MAX: usize = 32;
/// The longest life of a fault rule.
pub const FAULT_RULE_SECONDS_MAX: u32 = 86_400;
/// The longest delay of a fault rule.
pub const FAULT_DELAY_MS_MAX: u32 = 120_000;

/// The most bytes of an object's content, and of the data that an object encrypts at once.
pub const OBJECT_BYTES_MAX: usize = 32 * 1024;
/// The most attributes of an object.
pub const OBJECT_ATTRIBUTES_MAX: usize = 64;
/// The most bytes of their names and values together.
pub const OBJECT_ATTRIBUTE_BYTES_MAX: usize = 16 * 1024;
/// For how many days a person can bring a destroyed object back.
pub const OBJECT_WAIT_DAYS: u32 = 7;
/// The most KMIP clients of a key.
pub const KMIP_CLIENTS_MAX: usize = 100;
/// The most certificates of a KMIP client.
pub const KMIP_CERTIFICATES_MAX: usize = 4;
/// How many days the certificates of KMIP last, unless the caller says otherwise.
pub const KMIP_CERTIFICATE_DAYS: u32 = 3650;
