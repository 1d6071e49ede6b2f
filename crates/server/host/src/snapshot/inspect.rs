//! `keyward snapshot show`, and the output format of snapshots.

use std::fs::File;
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use keyward_env::{Env, RealEnv};
use keyward_snapshot::{AuditPosition, Header, Reader, SnapshotError};
use keyward_terminal::output::format_time;
use keyward_terminal::output::{Format, print_fields};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields, pem};
use serde_json::{Value, json};

use super::recovery::{TrustedKey, verify_signer};
use super::restore_error::io_error;

/// Describes where each node's audit trail ended when the snapshot was taken.
pub fn audit_ends(ends: &[AuditPosition]) -> Value {
    let shown = ends.iter().map(|end| match end.next_sequence {
        Some(next) => format!("node {}: before record {next}", end.node),
        None => format!("node {}: did not respond", end.node),
    });
    json!(shown.collect::<Vec<_>>())
}

/// Returns the fields of a header for output.
pub fn fields(header: &Header) -> Fields {
    let opens = header.sealed_for.iter().map(|copy| {
        let owner = header.roots.iter().find(|root| root.root == copy.root);
        owner.map_or_else(
            || copy.root.to_string(),
            |owner| format!("{} (node {})", copy.root, owner.node),
        )
    });
    fields![
        Region = header.region,
        RegionId = header.region_id,
        History = header.history,
        Applied = header.applied,
        RegionTime = format_time(header.region_time_ms),
        Taken = format_time(header.taken_ms),
        TakenBy = header.node,
        Version = header.version,
        Format = keyward_snapshot::FORMAT,
        Schema = header.later_schema.unwrap_or(header.schema),
        Keys = header.keys,
        KeysGone = header.deleted_keys,
        AuditEnds = audit_ends(&header.audit),
        OpensWith = opens.collect::<Vec<_>>(),
        RecoveryKey = header.recovery.as_ref().map(|recovery| &recovery.fingerprint)
    ]
}

/// Shows what a snapshot contains. Decrypts nothing.
pub async fn inspect(
    connect: &ConnectArgs,
    format: Format,
    file: PathBuf,
    key: Option<TrustedKey>,
) -> Result<(), Failure> {
    let ca = connect.ca.as_deref().filter(|_| key.is_none());
    let authorities = ca.map(pem::authorities).transpose()?;
    let read = move || -> Result<(Header, Option<Result<(), SnapshotError>>), Failure> {
        let is_stdin = file == Path::new("-");
        let name = if is_stdin { Path::new("standard input") } else { &file };
        let unusable = |error: SnapshotError| Failure::from_error(error).about(name.display());
        let source: Box<dyn Read> = if is_stdin {
            Box::new(std::io::stdin())
        } else {
            Box::new(File::open(&file).map_err(io_error("read", &file))?)
        };
        let reader =
            Reader::open(BufReader::with_capacity(256 * 1024, source)).map_err(unusable)?;
        let header = reader.header().clone();
        if let Some(key) = key {
            key.verify(&header, &reader.skip().map_err(unusable)?)?;
            return Ok((header, Some(Ok(()))));
        }
        let Some(authorities) = authorities else { return Ok((header, None)) };
        let trailer = reader.skip().map_err(unusable)?;
        let verify = |authority: &Vec<u8>| verify_signer(&header, &trailer, authority);
        let signer = authorities.iter().find(|authority| verify(authority).is_ok());
        match verify(signer.unwrap_or(&authorities[0])) {
            // The signature matches the header, even if another authority issued its certificate.
            // So the header is shown in both cases.
            signed @ (Ok(()) | Err(SnapshotError::OtherAuthority { .. })) => {
                Ok((header, Some(signed)))
            }
            Err(error) => Err(unusable(error)),
        }
    };
    let (header, signed) = RealEnv.blocking(read).await?;
    let mut shown = fields(&header);
    shown.add(fields![
        Signed = match signed {
            Some(Ok(())) => "by this Region's authority",
            Some(Err(_)) => "by another authority than that of --ca",
            None => "not checked: pass --ca",
        }
    ]);
    print_fields(format, &shown);
    signed.unwrap_or(Ok(())).map_err(|error| {
        Failure::from_error(error).next(
            "pass the CA file from the time of the snapshot (--ca), or run `keyward snapshot \
             verify` on a node",
        )
    })
}
