//! The effects of the calls about objects, their clients, and the KMIP port.

use keyward_api::Operation;

use super::{Asked, Effect, list};
use crate::keys::rows::Key;
use crate::state::State;

pub(super) fn object<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let id = asked.parameter("objectId").unwrap_or_default();
    let object = state.stored_object(key.id, id).ok();
    let word = |is_destroyed| if is_destroyed { "destroyed" } else { "stored" };
    let after = word(asked.operation == Operation::DestroyObject.name());
    vec![
        Effect::new(format!("object {id}"), object.map(|it| word(it.is_destroyed())), Some(after)),
        Effect::kept("names", object.and_then(|it| list(it.attributes.values("Name")))),
    ]
}

pub(super) fn client<'a>(state: &'a State, asked: &Asked<'a>, key: &'a Key) -> Vec<Effect<'a>> {
    let name = asked.parameter("clientName").unwrap_or_default();
    let client = state.kmip_clients_of(key.id).find(|it| it.name() == name);
    let access = |certificates: usize| {
        format!("gets the content of all objects of the key, with {certificates} certificate(s)")
    };
    let count = client.map(|it| it.certificates.len());
    let after = match asked.parameter("fingerprint") {
        _ if asked.operation == Operation::AddKmipClient.name() => Some(count.unwrap_or(0) + 1),
        Some(_) => count.map(|count| count.saturating_sub(1)),
        None => None,
    };
    vec![Effect::new(format!("KMIP client {name}"), count.map(access), after.map(access))]
}

pub(super) fn port_certificate<'a>(state: &'a State, asked: &Asked<'a>) -> Vec<Effect<'a>> {
    let before = state.port_certificate().and_then(|it| list(&it.names));
    let after =
        list(asked.items("names")).unwrap_or("the same, and those of the members".to_owned());
    let authority = match asked.parameter("newAuthority") {
        Some("true") => "a new one, which each client must be given",
        _ => "the same",
    };
    vec![
        Effect::new("names of the KMIP port", before, Some(after)),
        Effect::new("its authority", None::<&str>, Some(authority)),
    ]
}
