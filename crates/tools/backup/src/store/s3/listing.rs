//! ListObjectsV2 and ListObjectVersions.

use std::collections::BTreeSet;

use http::Method;
use keyward_model::Timestamp;
use keyward_sigv4::Query;
use keyward_terminal::Failure;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::http::{Error, Request, Sink};
use super::{Bucket, PAGE_BYTES_MAX};
use crate::store::{HiddenScan, Object, Visit};

const PAGES_MAX: usize = 100_000;

/// A response of either call. Versions and delete markers alternate in it.
#[derive(Deserialize)]
struct Page {
    #[serde(rename = "$value")]
    elements: Vec<Element>,
}

#[derive(Deserialize)]
enum Element {
    Contents(Listed),
    Version(Listed),
    IsTruncated(bool),
    NextContinuationToken(String),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    #[serde(other)]
    Other,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    key: String,
    size: u64,
    last_modified: String,
    version_id: Option<String>,
    is_latest: Option<bool>,
}

/// An object, or one of its versions.
struct Version {
    object: Object,
    id: Option<String>,
    is_latest: bool,
}

/// Returns the entries of a page whose keys begin with `prefix` and then `start`, and the parameters that
/// ask for the next page.
fn parse(
    body: &[u8],
    prefix: &str,
    start: &str,
) -> Result<(Vec<Version>, Option<Query>), &'static str> {
    const NO_LIST: &str = "the response is not a list of objects";
    let page: Page = quick_xml::de::from_reader(body).map_err(|_| NO_LIST)?;
    let (mut versions, mut next, mut is_truncated) = (Vec::new(), Query::new(), None);
    for element in page.elements {
        match element {
            Element::Contents(listed) | Element::Version(listed) => {
                let name = listed.key.strip_prefix(prefix).filter(|name| name.starts_with(start));
                let Some(name) = name.map(str::to_owned) else { continue };
                let modified = OffsetDateTime::parse(&listed.last_modified, &Rfc3339)
                    .map_err(|_| "the list has an invalid LastModified")?;
                let modified = Timestamp(modified.unix_timestamp() * 1000);
                let (id, is_latest) = (listed.version_id, listed.is_latest.unwrap_or(true));
                versions.push(Version {
                    object: Object { name, bytes: listed.size, modified },
                    id,
                    is_latest,
                });
            }
            Element::IsTruncated(value) => is_truncated = Some(value),
            Element::NextContinuationToken(it) => next.extend([("continuation-token".into(), it)]),
            Element::NextKeyMarker(it) => next.extend([("key-marker".into(), it)]),
            Element::NextVersionIdMarker(it) => next.extend([("version-id-marker".into(), it)]),
            Element::Other => {}
        }
    }
    Ok((versions, is_truncated.ok_or(NO_LIST)?.then_some(next)))
}

impl Bucket {
    pub(crate) async fn scan(&self, folder: &str, visit: Visit<'_>) -> Result<(), Failure> {
        let start = format!("{folder}/");
        let visit = &mut |it: Version| {
            if let Some(id) = it.id {
                self.first_version_ids.borrow_mut().insert(it.object.name.clone(), id);
            }
            visit(it.object);
        };
        let listed = match self.reads_versions {
            true => self.first_versions(&start, visit).await,
            false => self.pages(("list-type", "2"), &start, visit).await,
        };
        listed.map_err(|error| self.failure("list", folder, &error))
    }

    pub(crate) async fn scan_hidden(
        &self,
        folder: &str,
        visit: Visit<'_>,
    ) -> Result<HiddenScan, Failure> {
        if self.reads_versions {
            return Ok(HiddenScan::Complete);
        }
        let hidden = &mut |it: Version| {
            if !it.is_latest {
                visit(it.object);
            }
        };
        match self.first_versions(&format!("{folder}/"), hidden).await {
            Ok(()) => Ok(HiddenScan::Complete),
            Err(error) if error.is_status(403) => Ok(HiddenScan::Denied),
            // Stores without versions reject the call in many ways.
            Err(error @ Error::Rejected(..)) if !error.is_temporary() => Ok(HiddenScan::Complete),
            Err(error) => Err(self.failure("list the versions of", folder, &error)),
        }
    }

    /// Returns the version to read. An object in a folder is written once, so only its first version
    /// counts. Of any other object, the last one does.
    pub(super) async fn version_of(&self, name: &str) -> Result<Option<String>, Error> {
        let mut found = self.first_version_ids.borrow().get(name).cloned();
        if found.is_some() {
            return Ok(found);
        }
        let choose = &mut |it: Version| {
            if it.object.name == name && (found.is_none() || name.contains('/')) {
                found = it.id;
            }
        };
        self.pages(("versions", ""), name, choose).await?;
        Ok(found)
    }

    /// Visits the oldest version of each object. Its `is_latest` says whether the object is visible.
    async fn first_versions(
        &self,
        start: &str,
        visit: &mut dyn FnMut(Version),
    ) -> Result<(), Error> {
        let mut last: Option<Version> = None;
        // The versions of an object follow each other, newest first.
        let keep_oldest = &mut |mut it: Version| {
            match last.take() {
                Some(newer) if newer.object.name == it.object.name => {
                    it.is_latest |= newer.is_latest
                }
                Some(other) => visit(other),
                None => {}
            }
            last = Some(it);
        };
        self.pages(("versions", ""), start, keep_oldest).await?;
        last.into_iter().for_each(visit);
        Ok(())
    }

    async fn pages(
        &self,
        (call, value): (&str, &str),
        start: &str,
        visit: &mut dyn FnMut(Version),
    ) -> Result<(), Error> {
        let invalid = |why: &str| Error::Invalid(why.to_owned());
        let path = if self.root.is_empty() { "/" } else { &self.root };
        let (mut query, mut seen) = (Query::new(), BTreeSet::new());
        while seen.len() < PAGES_MAX {
            query.extend([
                (call.into(), value.into()),
                ("prefix".into(), format!("{}{start}", self.prefix)),
            ]);
            let request = Request { query, ..Request::new(Method::GET, path.to_owned()) };
            let body = self.endpoint.send(&request, Sink::Memory(PAGE_BYTES_MAX)).await?;
            let (versions, next) = parse(&body, &self.prefix, start).map_err(invalid)?;
            versions.into_iter().for_each(&mut *visit);
            query = match next {
                None => return Ok(()),
                Some(next) if !next.is_empty() && seen.insert(next.clone()) => next,
                Some(_) => return Err(invalid("the list is cut off, and has no next page")),
            };
        }
        Err(invalid(&format!("the list has more than {PAGES_MAX} pages")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_listings_of_object_stores() {
        let entry = "<Key>é/audit/a&amp;b</Key><Size>7</Size><LastModified>2026-01-02T03:04:05.000Z</LastModified>";
        let objects = format!(
            "<?xml version=\"1.0\"?><ListBucketResult xmlns=\"s3\"><IsTruncated>true</IsTruncated><Contents>{entry}\
             </Contents><NextContinuationToken>t</NextContinuationToken></ListBucketResult>"
        );
        let version =
            format!("<Version>{entry}<VersionId>1</VersionId><IsLatest>false</IsLatest></Version>");
        let versions = format!(
            "<R>\n <NextKeyMarker/>\n {version}<DeleteMarker><Key>k</Key></DeleteMarker>{version}\
             <IsTruncated>false</IsTruncated></R>"
        );
        let count = |text: &str| parse(text.as_bytes(), "é/", "audit/").unwrap().0.len();
        assert_eq!((count(&objects), count(&versions)), (1, 2));
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(2000), &[objects, versions], |bytes| {
            let Ok((listed, _)) = parse(bytes, "é/", "audit/") else { return false };
            assert!(listed.iter().all(|it| it.object.name.starts_with("audit/")));
            !listed.is_empty()
        });
    }
}
