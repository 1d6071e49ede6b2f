//! The KMIP objects and clients of a key. The Region gives the console no object's content.

use keyward_proto::v1;
use maud::{Html, html};

use super::Key;
use crate::actor::{Actor, May};
use crate::html::{
    AFTER, Shell, card, empty, or_why, pager, plural, principal, table, times, verbatim,
};
use crate::problem::Problem;
use crate::reply::Outcome;
use crate::visit::Visit;

const NAME_CHARS_SHOWN: usize = 120;

/// Returns the user, if it may take this action. Earlier nodes reject the question, so it is asked by itself.
async fn user_for<'a>(visit: &'a Visit, key: &Key, action: &str) -> Result<&'a Actor, Problem> {
    let user = visit.user()?;
    match user.permissions(Some(&key.arn), &[action]).await?.of(action) {
        May::No(reason) => Err(Problem::not_allowed(reason)),
        May::Yes | May::WithApproval => Ok(user),
    }
}

async fn objects(
    visit: &Visit,
    key: &Key,
    request: v1::ListObjectsRequest,
) -> Result<v1::ListObjectsResponse, Problem> {
    let request = v1::ListObjectsRequest { key_id: key.reference.clone(), ..request };
    user_for(visit, key, "kms:ListObjects").await?.rpc(request).await
}

async fn clients(visit: &Visit, key: &Key) -> Result<Vec<v1::KmipClient>, Problem> {
    let request = v1::ListKmipClientsRequest { key_id: key.reference.clone() };
    Ok(user_for(visit, key, "kms:ListKmipClients").await?.rpc(request).await?.clients)
}

/// Links to the page of a key's objects and clients. Returns nothing if the key is known to have none.
pub(super) async fn summary(visit: &Visit, key: &Key) -> Option<Result<Html, Problem>> {
    if key.row.key_spec.as_deref().is_some_and(|it| it != "SYMMETRIC_DEFAULT") {
        return None;
    }
    let ids = v1::ListObjectsRequest { ids_only: true, ..Default::default() };
    match tokio::try_join!(objects(visit, key, ids), clients(visit, key)) {
        // The Region is too old to have objects.
        Err(problem)
            if matches!(
                problem.code(),
                Some("UnsupportedOperationException" | "ValidationException" | "ValidationError")
            ) =>
        {
            None
        }
        Err(problem) => Some(Err(problem)),
        Ok((found, clients)) if found.object_ids.is_empty() && clients.is_empty() => None,
        Ok((found, clients)) => Some(Ok(html! {
            a href=(key.link().then("objects")) {
                @if found.truncated { "More than " }
                (plural(found.object_ids.len() as u64, "object")) ", and " (plural(clients.len() as u64, "client"))
            }
        })),
    }
}

pub(crate) async fn show(visit: &Visit, name: &str) -> Outcome {
    let key = &Key::load(visit, name).await?;
    let page = v1::ListObjectsRequest {
        marker: visit.param(AFTER).map(str::to_owned),
        ..Default::default()
    };
    let (objects, clients) = tokio::join!(objects(visit, key, page), clients(visit, key));
    let when = |at: Option<_>| {
        at.as_ref().map(|at| times::relative(times::of_proto(at), visit.now())).unwrap_or_default()
    };
    let clients = clients.map(|all| {
        let certificates =
            all.iter().flat_map(|client| client.certificates.iter().map(move |it| (client, it)));
        let rows = certificates.map(|(client, it)| {
            let state = if client.enabled { "Enabled" } else { "Disabled or deleted" };
            vec![
                principal(&client.arn, Some(&key.account)),
                html! { (state) },
                when(it.not_after),
                html! { div.mono.muted.grant-id { (it.fingerprint) } },
            ]
        });
        match all.is_empty() {
            true => empty("This key has no clients", "No program can get its objects."),
            false => table(&["Client", "User", "Certificate ends", "Fingerprint"], rows),
        }
    });
    let objects = objects.map(|found| {
        let rows = found.objects.iter().map(|it| {
            let name = it
                .attributes
                .get("Name")
                .map_or(String::new(), |name| format!("{name:.NAME_CHARS_SHOWN$}"));
            vec![
                html! { span.mono { (verbatim(&it.object_id)) } },
                verbatim(&name),
                html! { (it.object_type) },
                html! { (it.state) },
                when(it.creation_date),
                when(it.last_used_date),
            ]
        });
        html! {
            @if found.objects.is_empty() {
                (empty("No objects", "Destroyed objects are not shown here."))
            } @else {
                (table(&["Object", "Name", "Type", "State", "Created", "Last use"], rows))
            }
            (pager(visit, found.next_marker.as_deref()))
        }
    });
    let body =
        html! { (card("Clients", "", or_why(clients))) (card("Objects", "", or_why(objects))) };
    let command = |words| Shell::new(words).option("--key-id", Some(&key.reference));
    let page = key.step(visit, &format!("KMIP objects of {}", key.name())).body(body);
    Ok(page.command(command("kmip client list")).command(command("kmip list")).into())
}
