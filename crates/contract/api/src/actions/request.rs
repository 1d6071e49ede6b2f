//! The request of an action, as a client builds it.

use std::collections::BTreeMap;
use std::marker::PhantomData;

use super::calls::SearchKeys;
use super::parameters::{self as p, List, Pairs, Parameter, Value};
use crate::responses::Response;

/// An action, as a type.
pub trait Call: Copy + Send + Sync + 'static {
    /// Its name without the service.
    const NAME: &'static str;
    /// The type of the action's response.
    type Response: Response;
}

/// Marks an action that accepts the parameter `P`.
pub trait Takes<P>: Call {}

impl<A: Call> Takes<p::Account> for A {}

/// A request of the action `A`. It takes only the parameters that `A` declares.
#[derive(Clone)]
#[must_use]
pub struct Request<A> {
    action: String,
    parameters: BTreeMap<String, String>,
    call: PhantomData<A>,
}

impl<A: Call> Request<A> {
    /// Returns a request without parameters.
    pub fn new(_: A) -> Self {
        Self { action: A::NAME.to_owned(), parameters: BTreeMap::new(), call: PhantomData }
    }

    /// Turns an action on users into the corresponding action for `kind`: `User`, `Group` or
    /// `Role`.
    pub fn for_kind(self, kind: &str) -> Self {
        Self { action: A::NAME.replace("User", kind), ..self }
    }

    /// Like [`Self::for_kind`], and names the entity.
    pub fn on(self, kind: &str, name: &str) -> Self
    where
        A: Takes<p::UserName>,
    {
        self.for_kind(kind).set(format!("{kind}Name"), name.to_owned())
    }

    fn set(mut self, name: String, value: String) -> Self {
        self.parameters.insert(name, value);
        self
    }

    /// Sets a parameter.
    pub fn with<K, P: Parameter<K>>(self, parameter: P, value: impl Value<K>) -> Self
    where
        A: Takes<P>,
    {
        self.optional(parameter, Some(value))
    }

    /// Sets a parameter, if there is a value.
    pub fn optional<K, P: Parameter<K>>(self, _: P, value: Option<impl Value<K>>) -> Self
    where
        A: Takes<P>,
    {
        match value {
            Some(value) => self.set(P::NAME.to_owned(), value.to_string()),
            None => self,
        }
    }

    /// Sets a list, if it has items.
    pub fn list<P: Parameter<List>>(self, _: P, items: &[impl AsRef<str>]) -> Self
    where
        A: Takes<P>,
    {
        let member = if P::NAME == p::PolicyArns::NAME { ".arn" } else { "" };
        (1..).zip(items).fold(self, |request, (n, item)| {
            request.set(format!("{}.member.{n}{member}", P::NAME), item.as_ref().to_owned())
        })
    }

    /// Sets a required list to no items.
    pub fn empty<P: Parameter<List>>(self, _: P) -> Self
    where
        A: Takes<P>,
    {
        self.set(P::NAME.to_owned(), String::new())
    }

    /// Sets a list of keys with values.
    pub fn pairs<P: Parameter<Pairs>>(self, _: P, pairs: &[(String, String)]) -> Self
    where
        A: Takes<P>,
    {
        (1..).zip(pairs).fold(self, |request, (n, (key, value))| {
            request
                .set(format!("{}.member.{n}.Key", P::NAME), key.clone())
                .set(format!("{}.member.{n}.Value", P::NAME), value.clone())
        })
    }

    /// Returns the action's name, and the parameters as in AWS's Query protocol.
    #[must_use]
    pub fn into_parts(self) -> (String, BTreeMap<String, String>) {
        (self.action, self.parameters)
    }
}

impl Request<SearchKeys> {
    /// Adds the filter `NAME` or `NAME=VALUE` of a search. In the name, `\=` stands for `=`.
    pub fn tag_filter(self, tag: Option<&str>) -> Self {
        let Some(tag) = tag else { return self };
        let end = tag.match_indices('=').map(|(at, _)| at).find(|at| !tag[..*at].ends_with('\\'));
        self.with(p::TagKey, tag[..end.unwrap_or(tag.len())].replace("\\=", "="))
            .optional(p::TagValue, end.map(|at| &tag[at + 1..]))
    }
}
