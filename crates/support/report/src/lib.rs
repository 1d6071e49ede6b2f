//! Reports as files. A page needs no script and no other file, and has the look of the web console.
//!
//! # Files
//! * `page.rs`: the frame of a page, and its tables. `assets/` has the styles.
//! * `figure.rs`: draws every chart, also those of the console.
//! * `plot.rs`: line charts. `plot/timeline.rs`: calls as bars over time.
//! * `junit.rs`: results for CI systems.

pub mod figure;
pub mod junit;
mod page;
pub mod plot;

pub use page::{html_page, html_table, html_text_table};

/// The colours and fonts of reports and of the console, as variables of CSS.
pub const PALETTE: &str = include_str!("../assets/palette.css");
