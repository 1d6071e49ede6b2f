//! What all pages are built from.
//!
//! **Invariant:** every value passes maud's escaping. Nothing in this crate marks a text as already escaped,
//! and a test checks that.

pub(crate) mod charts;
pub(crate) mod layout;
mod link;
mod page;
mod parts;
mod shell;
pub(crate) mod times;
mod values;

pub(crate) use link::Link;
pub(crate) use page::{Page, Section};
pub(crate) use parts::*;
pub(crate) use shell::Shell;
pub(crate) use values::*;

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn check(path: &Path) {
        if path.is_dir() {
            return path.read_dir().unwrap().for_each(|entry| check(&entry.unwrap().path()));
        }
        let source = std::fs::read_to_string(path).unwrap();
        for forbidden in ["already_escaped", "innerHTML", "insertAdjacentHTML"] {
            let is_this_file = path.ends_with("src/html.rs");
            assert!(is_this_file || !source.contains(forbidden), "{path:?} uses {forbidden}");
        }
    }

    #[test]
    fn no_text_can_bypass_escaping() {
        for directory in ["src", "assets"] {
            check(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory));
        }
    }
}
