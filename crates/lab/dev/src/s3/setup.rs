//! The certificates, credentials and configurations of the S3 servers. The next start completes a
//! setup that was interrupted.

use std::fs;
use std::path::{Path, PathBuf};

use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_model::SERVICE_ARN_PREFIX;
use keyward_proto::v1;
use keyward_terminal::{AtomicFile, Failure};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use toml::{Table, toml};
use zeroize::Zeroizing;

use crate::bootstrap::{attach_to_dev_user, create_access_key};
use crate::{DevRegion, READY_TIMEOUT, io_failure, retry};

pub const CONFIG_FILE: &str = "keyward-s3.toml";
const CREDENTIALS_FILE: &str = "credentials.toml";

/// Returns the certificate that clients of the servers must trust.
pub fn authority_file(directory: &Path) -> PathBuf {
    directory.join("ca.pem")
}

/// Creates the missing files, and registers the service.
pub async fn run(
    directory: &Path,
    regions: &[DevRegion],
    bucket_key_seconds: Option<u32>,
) -> Result<(), Failure> {
    let service = format!("{SERVICE_ARN_PREFIX}s3.amazonaws.com");
    let mut registered = false;
    for region in regions {
        let own = directory.join(region.config.region.as_str());
        fs::create_dir_all(&own).map_err(io_failure("create", &own))?;
        write_config(&own.join(CONFIG_FILE), default_config(region, regions), bucket_key_seconds)?;
        if !own.join(CREDENTIALS_FILE).exists() {
            replace(&own.join(CREDENTIALS_FILE), &register(region, &service).await?, 0o600)?;
            registered = true;
        }
    }
    if registered {
        // Changes replicate in order, so the users' new policies arrive before these access keys.
        for region in regions {
            region.wait_access_keys(Some(&service), regions.len()).await?;
        }
    }
    if !authority_file(directory).exists() {
        write_shared_files(directory)?;
    }
    Ok(())
}

/// Lets the development user use S3, and registers the service. Returns the service's credentials.
/// Each Region has its own service, so that no S3 server depends on another Region.
async fn register(region: &DevRegion, arn: &str) -> Result<Zeroizing<String>, Failure> {
    let operator = region.client("operator", &[], READY_TIMEOUT)?;
    attach_to_dev_user(&operator, "AmazonS3FullAccess").await?;
    let request = v1::CreatePrincipalRequest {
        arn: arn.to_owned(),
        kinds: vec!["service".to_owned()],
        ..Default::default()
    };
    retry::create(|| {
        operator.operator(Retry::IfUnsent, request.clone(), |mut c, r| async move {
            c.create_principal(r).await
        })
    })
    .await?;
    let scope = [
        ("Principal", arn),
        ("Operations.member.1", "GenerateDataKey"),
        ("Operations.member.2", "Decrypt"),
        ("ContextName", "aws:s3:arn"),
    ];
    let scope = scope.map(|(name, value)| (name.to_owned(), value.to_owned()));
    retry::repeat(|| operator.call_action("SetServiceScope", scope.clone().into())).await?;
    let key = create_access_key(&operator, arn).await?;
    let (id, secret) = (key.access_key_id, Zeroizing::new(key.secret_access_key));
    Ok(format!("access_key_id = \"{id}\"\nsecret_access_key = \"{}\"\n", *secret).into())
}

fn default_config(own: &DevRegion, regions: &[DevRegion]) -> Table {
    let peer = |peer: &DevRegion| {
        let section = toml! {
            endpoint = (super::url(&peer.config))
            authority = "../ca.pem"
            secret_file = "../peer.secret"
        };
        (peer.config.region.to_string(), section.into())
    };
    let others = regions.iter().filter(|other| other.config.region != own.config.region);
    let peers: Table = others.map(peer).collect();
    let endpoints: Vec<_> = (1..=own.config.nodes).map(|node| own.aws_endpoint(node)).collect();
    toml! {
        region = (own.config.region.as_str())
        listen = (super::address(&own.config))
        data = "data"
        peers = peers

        [tls]
        certificate = "../server.pem"
        key = "../server.key"

        [keyward]
        endpoints = endpoints
        authority = (own.pki("ca.pem").display().to_string())
        credentials = CREDENTIALS_FILE
    }
}

/// Writes a server's configuration. In an existing file, only the lifetime of Bucket Keys changes.
fn write_config(
    path: &Path,
    default: Table,
    bucket_key_seconds: Option<u32>,
) -> Result<(), Failure> {
    let mut config = match (path.exists(), bucket_key_seconds) {
        (false, _) => default,
        (true, None) => return Ok(()),
        (true, Some(_)) => {
            let text = fs::read_to_string(path).map_err(io_failure("read", path))?;
            text.parse().map_err(|e| Failure::new(format!("{}: {e}", path.display())))?
        }
    };
    if let Some(seconds) = bucket_key_seconds {
        config.insert("bucket_key_seconds".to_owned(), seconds.into());
    }
    replace(path, &config.to_string(), 0o644)
}

/// Writes the TLS files and the peers' secret. The authority's file is last, and marks the end.
fn write_shared_files(directory: &Path) -> Result<(), Failure> {
    let mut secret = Zeroizing::new([0; 32]);
    RealEnv.entropy().fill(&mut *secret);
    replace(&directory.join("peer.secret"), &Zeroizing::new(hex::encode(secret)), 0o600)?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(Failure::from_error)?;
    let (authority, certificate) = certify(&key).map_err(Failure::from_error)?;
    replace(&directory.join("server.key"), &Zeroizing::new(key.serialize_pem()), 0o600)?;
    replace(&directory.join("server.pem"), &certificate, 0o644)?;
    replace(&authority_file(directory), &authority, 0o644)
}

/// Returns a new authority and a server certificate for this machine, as PEM. The authority's key is
/// discarded, so it never certifies another host.
fn certify(key: &KeyPair) -> Result<(String, String), rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.distinguished_name.push(DnType::CommonName, "Keyward development S3");
    authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let authority = CertifiedIssuer::self_signed(
        authority,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    )?;
    let mut server = CertificateParams::new(["127.0.0.1".to_owned(), "localhost".to_owned()])?;
    server.distinguished_name.push(DnType::CommonName, "localhost");
    server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    server.use_authority_key_identifier_extension = true;
    Ok((authority.pem(), server.signed_by(key, &authority)?.pem()))
}

/// Creates or replaces a file atomically.
fn replace(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let written = AtomicFile::with_mode(path, mode).and_then(|file| file.write(text.as_bytes()));
    written.map_err(io_failure("write", path))
}
