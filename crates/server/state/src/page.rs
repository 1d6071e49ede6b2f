//! Paginated lists.

/// A page of a list.
pub struct Page<T> {
    /// The entries.
    pub items: Vec<T>,
    /// Whether more entries follow.
    pub truncated: bool,
}

impl<T> Page<T> {
    pub(crate) fn take(entries: impl Iterator<Item = T>, limit: usize) -> Self {
        let mut entries = entries;
        let items: Vec<T> = entries.by_ref().take(limit).collect();
        Self { items, truncated: entries.next().is_some() }
    }
}
