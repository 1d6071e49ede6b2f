//! A request of a browser that has signed in: what a page gets.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use maud::{Html, html};

use crate::actor::Actor;
use crate::html::Link;
use crate::problem::Problem;
use crate::server::Console;
use crate::sessions::{Session, TOKEN_FIELD};

/// The most fields of a form or a query.
const FIELDS_MAX: usize = 200;

/// The fields of a form or a query.
pub(crate) struct Fields(Vec<(String, String)>);

impl Fields {
    pub fn parse(text: &[u8]) -> Result<Self, Problem> {
        if text.split(|byte| *byte == b'&').count() > FIELDS_MAX {
            return Err(Problem::invalid(format!(
                "The request has more than {FIELDS_MAX} fields."
            )));
        }
        let fields = serde_urlencoded::from_bytes(text);
        fields.map(Self).map_err(|error| Problem::invalid(format!("The form is damaged: {error}")))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(one, _)| one == name).map(|(_, value)| value.as_str())
    }
}

pub(crate) struct Visit {
    pub console: Arc<Console>,
    pub session: Arc<Session>,
    /// The path as the browser sent it, still percent-encoded.
    pub path: String,
    query: Fields,
    form: Option<Fields>,
    own: Option<Actor>,
    operator: Option<Actor>,
}

impl Visit {
    pub async fn new(
        console: &Arc<Console>,
        session: Arc<Session>,
        path: &str,
        query: Fields,
        form: Option<Fields>,
    ) -> Self {
        let (own, operator) = console.credentials.current().await;
        let (own, operator) = (own.map(Actor::new), operator.map(Actor::new));
        let (console, path) = (Arc::clone(console), path.to_owned());
        Self { console, session, path, query, form, own, operator }
    }

    pub fn is_post(&self) -> bool {
        self.form.is_some()
    }

    /// Returns a parameter of the address without surrounding spaces, unless it is empty.
    pub fn param(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(str::trim).filter(|value| !value.is_empty())
    }

    /// Fails if the address has another parameter than these, which may be a mistyped filter.
    pub fn check_filters(&self, known: &[&str]) -> Result<(), Problem> {
        let names = Vec::from_iter(self.query.0.iter().map(|(name, _)| name.as_str()));
        for (at, name) in names.iter().enumerate().filter(|(_, name)| !name.starts_with('_')) {
            if !known.contains(name) {
                return Err(Problem::invalid(format!("This page has no filter '{name:.80}'."))
                    .next(format!("It takes {}.", known.join(", "))));
            }
            if names[..at].contains(name) {
                return Err(Problem::invalid(format!("The filter {name} is given twice.")));
            }
        }
        Ok(())
    }

    /// Returns a field of the form as it was sent, or an empty text. Browsers send a line break as
    /// CR LF.
    pub fn field(&self, name: &str) -> &str {
        self.form.as_ref().and_then(|form| form.get(name)).unwrap_or_default()
    }

    /// Returns the address of this page, with its parameters. Those that begin with `_` only continue
    /// a search, and are left out.
    pub fn here(&self) -> Link {
        let given =
            self.query.0.iter().filter(|(name, value)| !value.is_empty() && !name.starts_with('_'));
        given.fold(Link::of_request(&self.path), |link, (name, value)| link.with(name, value))
    }

    /// Returns a form that changes something.
    pub fn form(&self, action: &Link, content: Html) -> Html {
        html! {
            form method="post" action=(action) {
                input type="hidden" name=(TOKEN_FIELD) value=(self.session.token());
                (content)
            }
        }
    }

    /// Returns the user who manages keys. Fails if the console has no credential but an operator's.
    pub fn user(&self) -> Result<&Actor, Problem> {
        let user = self.own.as_ref().filter(|own| own.profile.is_operator != Some(true));
        user.ok_or_else(Problem::needs_user)
    }

    /// Returns who calls as an operator. As in the commands, that can be the principal of `--cert`.
    pub fn operator(&self) -> Result<&Actor, Problem> {
        let own = self.own.as_ref().filter(|own| own.profile.is_operator != Some(false));
        self.operator.as_ref().or(own).ok_or_else(Problem::needs_operator)
    }

    /// Returns who asks about access and usage: as in the commands, the operator if there is one.
    pub fn analyst(&self) -> Result<&Actor, Problem> {
        self.operator.as_ref().or(self.own.as_ref()).ok_or_else(Problem::needs_user)
    }

    /// Returns each credential, and whether it is an operator's.
    pub fn actors(&self) -> impl Iterator<Item = (&Actor, bool)> {
        let own = self.own.iter().map(|own| (own, own.profile.is_operator == Some(true)));
        own.chain(self.operator.iter().map(|operator| (operator, true)))
    }

    pub fn region(&self) -> Option<&str> {
        self.actors().find_map(|(actor, _)| actor.profile.region.as_deref())
    }

    /// Returns the Region's time, in milliseconds since 1970.
    pub fn now(&self) -> i64 {
        let offset = self.actors().map(|(actor, _)| actor.profile.clock_offset_ms).max();
        RealEnv.wall_now_ms() + offset.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_console_forms_and_queries() {
        crate::fuzz::fuzz(&["key=alias%2Fa&tags=a%3Db%0D%0A&text=%C3%A9+%22%26&_empty"], |bytes| {
            let Ok(fields) = Fields::parse(bytes) else { return };
            assert!(fields.0.len() <= FIELDS_MAX);
            // A link that repeats a field gives the same value, and nothing else.
            for (name, value) in fields.0 {
                let link = Link::to("/").with(&name, &value).to_string();
                assert!(crate::guard::is_own_path(&link));
                assert_eq!(Fields::parse(&link.as_bytes()[2..]).unwrap().0, [(name, value)]);
            }
        });
    }
}
