//! The names by which a search can skip lines and whole segments.

use crate::names::SUMMARY_EVENT;
use crate::read::Filter;

/// The prefix of every ARN.
pub const ARN_START: &str = "arn:";

/// Returns the id in the ARN of a key, and any other name as it is.
pub fn without_key_prefix(name: &str) -> &str {
    let mut slashes = memchr::memrchr_iter(b'/', name.as_bytes());
    slashes.find(|at| name[..*at].ends_with(":key")).map_or(name, |at| &name[at + 1..])
}

/// Returns texts that the line of every matching record has, and the index of its segment too.
pub fn wanted_names(filter: &Filter) -> impl Iterator<Item = &str> {
    let key = filter.key.as_deref().map(without_key_prefix);
    let principal = filter.principal.as_deref().filter(|it| it.starts_with(ARN_START));
    // Each query of a command also looks for summaries.
    let summary = filter.name.as_deref().filter(|name| *name == SUMMARY_EVENT);
    let is_unescaped = |byte: u8| byte.is_ascii_alphanumeric() || b":/-_.@+=,".contains(&byte);
    [key, principal, summary].into_iter().flatten().filter(move |it| it.bytes().all(is_unescaped))
}
