//! The header that lets Regions find out whether their roots depend on each other.

/// The header in which a root asks, and a Region tells, which Regions that Region needs. It lists
/// them as `NAME/ID`, with commas between them.
pub const NEEDS_HEADER: &str = "keyward-needs";

/// The most Regions that the header lists.
pub const NEEDS_MAX: usize = 32;

/// Returns the well-formed entries of a [`NEEDS_HEADER`].
#[must_use]
pub fn parse_needs(header: &str) -> Vec<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-/".contains(&byte);
    let is_entry = |entry: &&str| (1..=100).contains(&entry.len()) && entry.bytes().all(is_allowed);
    header.split(',').map(str::trim).filter(is_entry).take(NEEDS_MAX).map(Into::into).collect()
}
