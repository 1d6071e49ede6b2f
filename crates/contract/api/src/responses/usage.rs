//! The response of GetUsage.

use keyward_model::{NodeId, Region};
use serde::{Deserialize, Serialize};

use super::{Gap, Response};

/// The figures of a row. Costs and savings are in US dollars.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Figures {
    /// Calls with any outcome.
    pub calls: u64,
    /// Calls that a policy denied.
    pub denied: u64,
    /// Calls that were throttled.
    pub throttled: u64,
    /// Calls with any other error.
    pub failed: u64,
    /// Customer managed keys, each weighted by the number of months for which it existed.
    pub key_months: f64,
    /// The cost of these keys and their rotations.
    pub key_cost: f64,
    /// The cost of all calls except throttled ones.
    pub request_cost: f64,
    /// The sum of both costs, before the free tier.
    pub cost: f64,
    /// The most calls that S3 Bucket Keys would avoid.
    pub bucket_key_saved_calls: u64,
    /// The cost of those calls.
    pub bucket_key_savings: f64,
    /// The most calls that caches of data keys would avoid.
    pub caching_saved_calls: u64,
    /// The cost of those calls.
    pub caching_savings: f64,
}

/// A row of a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Row {
    /// The value of the property that the report is grouped by.
    pub name: String,
    /// The first alias of a key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
    /// The figures.
    #[serde(flatten)]
    pub figures: Figures,
}

/// A page of a report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    /// The Region.
    pub region: Region,
    /// The start of the period, in RFC 3339.
    pub since: String,
    /// The end of the period, which it does not include.
    pub until: String,
    /// Where and when the prices applied.
    pub prices_as_of: String,
    /// The rows, by name.
    pub rows: Vec<Row>,
    /// Whether further pages follow.
    pub is_truncated: bool,
    /// The sum of the rows on all pages.
    pub total: Figures,
    /// The dollars that AWS's free tier would cover, if the accounts had made no other calls in the
    /// months of the period.
    pub free_tier: f64,
    /// The calls in the period whose principal and key were not stored. They may belong to any row.
    pub calls_without_details: u64,
    /// Where the next page begins.
    pub marker: Option<String>,
    /// The gaps in the totals. `None` if the node does not report gaps.
    pub not_covered: Option<Vec<Gap>>,
    /// The nodes that did not send their last calls.
    #[serde(default)]
    pub missing_nodes: Vec<NodeId>,
}

impl Response for Report {}

pages! { Report.rows: Row; }
