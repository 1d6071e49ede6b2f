//! What the rows of a state must have in common. The simulator and `snapshot verify` check that. A start
//! and a restore do not, because a contradiction must not keep anybody from the other keys.

use std::fmt::Display;

#[derive(Default)]
pub(crate) struct Found(pub(crate) Vec<String>);

impl Found {
    pub(crate) fn unless(&mut self, holds: bool, kind: &str, name: impl Display, fault: &str) {
        if !holds {
            self.0.push(format!("{kind} {name} {fault}"));
        }
    }
}
