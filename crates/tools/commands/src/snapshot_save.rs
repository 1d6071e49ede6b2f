//! `keyward snapshot save`: saves a snapshot of a running Region.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use keyward_backup_file::{Header, Reader, SnapshotError};
use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_model::Risk;
use keyward_proto::v1;
use keyward_terminal::output::{self, Format, format_time, print_fields};
use keyward_terminal::{AtomicFile, ConnectArgs, Failure, fields, progress};
use tonic::Streaming;

use crate::recovery_key::HOW_TO_SET;
use crate::risks;

#[derive(Args, Clone, Debug)]
pub struct SaveArgs {
    /// File for the snapshot; `-` is standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Replace an existing file
    #[arg(long)]
    force: bool,
}

type SnapshotStream = Streaming<v1::SaveSnapshotResponse>;

async fn next_chunk(stream: &mut SnapshotStream) -> Result<Option<Vec<u8>>, Failure> {
    let response =
        stream.message().await.map_err(|status| Failure::from(CallError::from(status)))?;
    Ok(response.map(|response| response.piece))
}

pub async fn save(connect: &ConnectArgs, format: Format, args: SaveArgs) -> Result<(), Failure> {
    let to_stdout = args.file == Path::new("-");
    if to_stdout && output::is_terminal() {
        return Err(Failure::usage("a snapshot is binary data, not text for a terminal").next(
            "name a file, or pipe the output: keyward snapshot save - | ssh vault 'cat > FILE'",
        ));
    }
    if !to_stdout && args.file.exists() && !args.force {
        return Err(Failure::new(format!("{} already exists", args.file.display()))
            .next("--force replaces it"));
    }
    // The snapshot may replace a file, but not a device or a pipe.
    if !to_stdout && fs::metadata(&args.file).is_ok_and(|metadata| !metadata.is_file()) {
        let file = args.file.display();
        return Err(Failure::usage(format!("{file} is not a file"))
            .next(format!("redirect the output instead: keyward snapshot save - > {file}")));
    }
    let operator = connect.operator()?;
    // Opened first, so that the Region creates no snapshot that cannot be saved.
    let file = if to_stdout { None } else { Some(open(&args.file)?) };
    let began = RealEnv.boot_now();
    let stream = operator
        .snapshot(Retry::Safe, v1::SaveSnapshotRequest {}, |mut c, r| async move {
            c.save_snapshot(r).await
        })
        .await;
    let Some(file) = file else {
        return check_recovery_key(&operator, write_to_stdout(stream?).await?.as_ref()).await;
    };
    let (header, bytes) = receive(stream?, file.draft()).await?;
    file.commit().map_err(io_error("write", &args.file))?;
    print_fields(
        format,
        &fields![
            File = args.file.display().to_string(),
            Region = header.region,
            Applied = header.applied,
            RegionTime = format_time(header.region_time_ms),
            Keys = header.keys,
            RecoveryKey = header.recovery.as_ref().map(|it| &it.fingerprint),
            Bytes = bytes,
            Seconds = (RealEnv.boot_now() - began).as_millis() as f64 / 1000.0
        ],
    );
    check_recovery_key(&operator, Some(&header)).await
}

/// Fails if no recovery key opens the snapshot, unless the Region may do without one.
async fn check_recovery_key(client: &Client, header: Option<&Header>) -> Result<(), Failure> {
    if header.is_some_and(Header::has_recovery_key)
        || risks::is_allowed(client, Risk::NoRecoveryKey).await
    {
        return Ok(());
    }
    Err(Failure::new(
        "the snapshot is saved, but no recovery key opens it, so it is lost with the nodes' roots",
    )
    .next(HOW_TO_SET))
}

/// Returns the snapshot's header, if it has a valid one.
async fn write_to_stdout(mut stream: SnapshotStream) -> Result<Option<Header>, Failure> {
    // The beginning of the snapshot, until its header is complete.
    let (mut start, mut header) = (Some(Vec::new()), None);
    while let Some(chunk) = next_chunk(&mut stream).await? {
        output::write(&chunk).map_err(|e| output::write_error(&e))?;
        if let Some(mut bytes) = start.take() {
            bytes.extend(chunk);
            match Reader::open(&bytes[..]) {
                Ok(reader) => header = Some(reader.header().clone()),
                Err(SnapshotError::Truncated { .. }) => start = Some(bytes),
                Err(_) => {}
            }
        }
    }
    Ok(header)
}

/// Creates the file that holds the snapshot until it is complete.
fn open(path: &Path) -> Result<AtomicFile, Failure> {
    let hint = "choose a file in a directory that exists and is writable; nothing was saved";
    let opened = AtomicFile::with_mode(path, 0o600);
    opened.map_err(io_error("write", path)).map_err(|failure| failure.next(hint))
}

fn io_error(what: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    move |why| Failure::new(format!("cannot {what} {}: {why}", path.display()))
}

/// Writes the snapshot to a file and syncs the file. Then reads the file back, and fails unless it
/// is complete and signed. Returns the header and the size in bytes.
async fn receive(
    mut stream: SnapshotStream,
    (mut file, draft): (&File, &Path),
) -> Result<(Header, u64), Failure> {
    let (mut bytes, mut show) = (0, progress(None, "saving"));
    while let Some(chunk) = next_chunk(&mut stream).await? {
        file.write_all(&chunk).map_err(io_error("write", draft))?;
        bytes += chunk.len() as u64;
        show(bytes);
    }
    file.sync_all().map_err(io_error("write", draft))?;
    let path = draft.to_owned();
    let read_back = move || -> Result<Header, Failure> {
        let file = File::open(&path).map_err(io_error("read", &path))?;
        let reader = Reader::open(std::io::BufReader::with_capacity(256 * 1024, file))
            .map_err(Failure::from_error)?;
        let header = reader.header().clone();
        // Who issued the signing certificate is not checked, because the CA file may hold an
        // authority that the Region has replaced since. The connection has already authenticated
        // the node.
        let trailer = reader.skip().map_err(Failure::from_error)?;
        trailer.verify_signature().map_err(Failure::from_error)?;
        Ok(header)
    };
    Ok((RealEnv.blocking(read_back).await?, bytes))
}
