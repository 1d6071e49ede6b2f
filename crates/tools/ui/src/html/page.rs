//! A page, before `layout.rs` puts it into the frame that all pages share.

use http::StatusCode;
use maud::{Html, ToHtml};

use super::{Link, Shell};

/// An entry of the navigation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Overview,
    Keys,
    Audit,
    Identities,
    Simulator,
    Approvals,
    Quotas,
    Cost,
}

impl Section {
    /// Each section with its name, its address, and the path of its icon.
    pub(super) const ALL: [(Self, &'static str, &'static str, &'static str); 8] = [
        (Self::Overview, "Overview", "/", "M3 3h6v8H3zM13 3h4v4h-4zM13 11h4v6h-4zM3 15h6v2H3z"),
        (
            Self::Keys,
            "Keys",
            "/keys",
            "M10 13a3.5 3.5 0 1 1-7 0 3.5 3.5 0 0 1 7 0zM9 10.5 16.5 3M14 5.5l2.5 2.5",
        ),
        (Self::Audit, "Audit", "/audit", "M4.5 2.5h11v15h-11zM7.5 6.5h5M7.5 10h5M7.5 13.5h3"),
        (
            Self::Identities,
            "Identities",
            "/identities",
            "M13 6.5a3 3 0 1 1-6 0 3 3 0 0 1 6 0zM4 17c0-3 2.5-4.5 6-4.5s6 1.5 6 4.5",
        ),
        (
            Self::Simulator,
            "Simulator",
            "/simulator",
            "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0zM8.5 7v6l4.5-3z",
        ),
        (
            Self::Approvals,
            "Approvals",
            "/approvals",
            "M10 2.5 16.5 5v5c0 4-3 6.5-6.5 7.5C6.5 16.5 3.5 14 3.5 10V5zM7.2 10l2 2 3.6-4",
        ),
        (Self::Quotas, "Quotas", "/quotas", "M4.2 16a7.5 7.5 0 1 1 11.6 0M10 11.5l3.5-4"),
        (Self::Cost, "Cost", "/cost", "M3 17h14M5.5 14v-4M10 14V4M14.5 14V7.5"),
    ];

    pub fn of_path(path: &str) -> Self {
        let found = Self::ALL.iter().rev().find(|(_, _, start, _)| path.starts_with(start));
        found.map_or(Self::Overview, |(section, ..)| *section)
    }
}

pub(crate) struct Page {
    pub(super) section: Section,
    pub(super) title: String,
    pub status: StatusCode,
    pub(super) parents: Vec<(String, Link)>,
    pub(super) badges: Html,
    pub(super) subtitle: Html,
    pub(super) actions: Html,
    pub(super) tabs: Html,
    pub(super) body: Html,
    pub(super) commands: Vec<Shell>,
}

impl Page {
    pub fn new(section: Section, title: impl Into<String>) -> Self {
        Self {
            section,
            title: title.into(),
            status: StatusCode::OK,
            parents: Vec::new(),
            badges: Html::default(),
            subtitle: Html::default(),
            actions: Html::default(),
            tabs: Html::default(),
            body: Html::default(),
            commands: Vec::new(),
        }
    }

    pub fn status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Adds a link above the title.
    pub fn parent(mut self, name: impl Into<String>, link: Link) -> Self {
        self.parents.push((name.into(), link));
        self
    }

    /// Sets what stands beside the title.
    pub fn badges(self, badges: impl ToHtml) -> Self {
        Self { badges: badges.to_html(), ..self }
    }

    pub fn subtitle(self, subtitle: impl ToHtml) -> Self {
        Self { subtitle: subtitle.to_html(), ..self }
    }

    /// Sets the buttons at the right of the title.
    pub fn actions(self, actions: Html) -> Self {
        Self { actions, ..self }
    }

    pub fn tabs(self, tabs: Html) -> Self {
        Self { tabs, ..self }
    }

    pub fn body(self, body: Html) -> Self {
        Self { body, ..self }
    }

    /// Adds a command that shows or does the same.
    pub fn command(mut self, command: Shell) -> Self {
        self.commands.push(command);
        self
    }
}
