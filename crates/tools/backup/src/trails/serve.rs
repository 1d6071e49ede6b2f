//! Answers the Region's searches in the store. The job asks for them, so it needs no port.

use std::convert::Infallible;

use keyward_audit::stored::{MissingRecords, StoreQuery, StoredPage};
use keyward_client::Client;
use keyward_model::limits::REQUEST_BYTES_MAX;
use keyward_proto::v1;
use keyward_terminal::Failure;

use super::search::StoredTrails;

/// The rest of a request is for its other fields.
const CHUNK_BYTES: usize = REQUEST_BYTES_MAX - 1024;

async fn answer(trails: &StoredTrails, query: &[u8]) -> Result<Vec<u8>, Failure> {
    let (node, filter) =
        serde_json::from_slice::<StoreQuery>(query).map_err(Failure::from_error)?.into_parts();
    let page = trails.search(node, &filter).await.unwrap_or_else(|failure| {
        let (sequences, flaw) =
            (filter.sequences.unwrap_or(1..u64::MAX), Some(failure.message().to_owned()));
        let missing = vec![MissingRecords { sequences, since: None, until: None, flaw }];
        StoredPage { missing, ..StoredPage::default() }
    });
    serde_json::to_vec(&page).map_err(Failure::from_error)
}

/// Answers searches until a call fails.
pub async fn serve(client: &Client, trails: &StoredTrails) -> Result<Infallible, Failure> {
    let mut request = v1::ServeStoredTrailsRequest::default();
    loop {
        let v1::ServeStoredTrailsResponse { search_id, query } =
            client.call(std::mem::take(&mut request)).await?;
        if search_id.is_none() {
            continue;
        }
        let answer = answer(trails, &query).await?;
        let mut chunks = answer.chunks(CHUNK_BYTES).peekable();
        while let Some(chunk) = chunks.next() {
            request = v1::ServeStoredTrailsRequest {
                search_id,
                answer: chunk.to_vec(),
                continues: chunks.peek().is_some(),
            };
            if request.continues {
                client.call(std::mem::take(&mut request)).await?;
            }
        }
    }
}
