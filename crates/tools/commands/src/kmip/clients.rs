//! `keyward kmip client`.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use keyward_authority::{fingerprint, requested_key};
use keyward_env::{Env, RealEnv};
use keyward_model::Reason;
use keyward_proto::v1;
use keyward_terminal::output::{date, print_done, print_fields, print_list};
use keyward_terminal::{ConnectArgs, Failure, NewFile, errln, fields, pem, row};
use p12_keystore::{Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use zeroize::Zeroizing;

use super::KeyArg;
use crate::certificate_files::CertificateFiles;
use crate::waiting;

/// The options of `keyward kmip client add`.
#[derive(Args)]
pub struct AddArgs {
    /// Name of the client. It becomes the user kmip/NAME
    name: String,
    #[command(flatten)]
    key: KeyArg,
    /// Directory for ca.pem, client.pem, client.key, client.p12 and client.p12.password
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Sign this request of the client, instead of making a private key here
    #[arg(long, value_name = "FILE")]
    csr: Option<PathBuf>,
    /// Accept this certificate, whoever has issued it, and write only ca.pem. Needs an operator's credentials too, or --voucher
    #[arg(long, value_name = "FILE", conflicts_with_all = ["csr", "days"])]
    certificate: Option<PathBuf>,
    /// What `keyward kmip client vouch` has printed for that certificate
    #[arg(long, requires = "certificate")]
    voucher: Option<String>,
    /// How long the new certificate is valid [default: 3650]
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..=7300))]
    days: Option<i32>,
}

/// The commands of `keyward kmip client`.
#[derive(Subcommand)]
pub enum ClientCommand {
    /// Let a program get all objects of a key, or give it a further certificate
    #[command(
        after_help = "Example:\n  keyward kmip client add ceph --key-id alias/storage --out ceph"
    )]
    Add(AddArgs),
    /// Confirm that a certificate's holder is to use a key, and print the voucher for `add` (operators only)
    #[command(
        after_help = "Example:\n  keyward kmip client vouch --certificate array.pem --key-id 1234abcd-12ab-34cd-56ef-1234567890ab"
    )]
    Vouch {
        /// The client's certificate
        #[arg(long, value_name = "FILE")]
        certificate: PathBuf,
        /// Id or ARN of the KMS key
        #[arg(long, value_name = "KEY")]
        key_id: String,
    },
    /// List the clients of a key, and their certificates
    #[command(after_help = "Example:\n  keyward kmip client list --key-id alias/storage")]
    List(KeyArg),
    /// Remove a client, also from its open connections. Its objects stay
    #[command(after_help = "Example:\n  keyward kmip client remove ceph --key-id alias/storage")]
    Remove {
        /// Name of the client
        name: String,
        #[command(flatten)]
        key: KeyArg,
        /// Only remove the certificate with this SHA-256 fingerprint
        #[arg(long)]
        fingerprint: Option<String>,
    },
}

impl ClientCommand {
    pub(super) async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let format = connect.output;
        match self {
            Self::Add(args) => {
                let new_directory = Some(args.out.clone()).filter(|it| !it.exists());
                // On failure, remove the new directory. `remove_dir` removes it only if it is
                // empty.
                return args
                    .run(connect)
                    .await
                    .inspect_err(|_| drop(new_directory.map(std::fs::remove_dir)));
            }
            Self::Vouch { certificate, key_id } => {
                let digits = hex::encode(fingerprint(&pem::certificate(&certificate)?));
                let request = v1::VouchForKmipClientRequest { key_id, fingerprint: digits.clone() };
                let it = waiting(connect.operator()?.call(request)).await?;
                let shown =
                    fields![KeyArn = it.key_arn, Fingerprint = digits, Voucher = it.voucher];
                print_fields(format, &shown);
            }
            Self::List(KeyArg { key_id }) => {
                let client = connect.client()?;
                let all =
                    waiting(client.call(v1::ListKmipClientsRequest { key_id })).await?.clients;
                let rows = all.iter().flat_map(|client| {
                    client.certificates.iter().map(|it| {
                        row![
                            ClientName = client.client_name,
                            Enabled = client.enabled,
                            NotAfter = date(it.not_after.as_ref()),
                            Fingerprint = it.fingerprint,
                            Arn = client.arn
                        ]
                    })
                });
                print_list(format, "Clients", &Vec::from_iter(rows));
            }
            Self::Remove { name, key, fingerprint } => {
                // OpenSSL prints colons between the bytes.
                let fingerprint = fingerprint.map(|it| it.replace(':', ""));
                let done = match fingerprint {
                    Some(_) => {
                        "removed this certificate, on every node. The client's others still work"
                    }
                    None => "removed, on every node. It keeps the keys that it has fetched",
                };
                waiting(connect.client()?.call(v1::RemoveKmipClientRequest {
                    key_id: key.key_id,
                    client_name: name,
                    fingerprint,
                }))
                .await?;
                print_done(format, done);
            }
        }
        Ok(())
    }
}

/// The PKCS #12 file that appliances import, and the file with its password.
struct Bundle([NewFile; 2]);

impl Bundle {
    fn open(directory: &Path) -> Result<Self, Failure> {
        let open = |name| NewFile::open(&directory.join(name), 0o600);
        Ok(Self([open("client.p12")?, open("client.p12.password")?]))
    }

    fn write(self, name: &str, key: &[u8], chain: [&[u8]; 2]) -> Result<(), Failure> {
        let mut random = Zeroizing::new([0; 15]);
        RealEnv.entropy().fill(&mut *random);
        let password = Zeroizing::new(hex::encode(&random[..]));
        let encode = || {
            let certificates = [Certificate::from_der(chain[0])?, Certificate::from_der(chain[1])?];
            let entry = PrivateKeyChain::new(
                &fingerprint(chain[0])[..],
                PrivateKey::from_der(key)?,
                certificates,
            );
            let mut store = KeyStore::new();
            store.add_entry(name, KeyStoreEntry::PrivateKeyChain(entry));
            store.writer(&password).write()
        };
        let [bundle, password_file] = self.0;
        bundle.write(
            &encode().map_err(|error| Failure::new(format!("cannot make client.p12: {error}")))?,
        )?;
        password_file.write(password.as_bytes())
    }
}

impl AddArgs {
    async fn run(self, connect: &ConnectArgs) -> Result<(), Failure> {
        let Self { name, key, out, csr, certificate, voucher, days } = self;
        let (client, format) = (connect.client()?, connect.output);
        let given = certificate.as_deref().map(pem::certificate).transpose()?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&out);
        made.map_err(|error| Failure::new(format!("cannot create {}: {error}", out.display())))?;
        let authority_file = NewFile::open(&out.join("ca.pem"), 0o644)?;
        let files = given
            .is_none()
            .then(|| CertificateFiles::open(&out.join("client"), csr.as_deref()))
            .transpose()?;
        let private_key = files
            .as_ref()
            .and_then(CertificateFiles::private_key)
            .map(|it| Zeroizing::new(it.to_vec()));
        let bundle = private_key.as_ref().map(|_| Bundle::open(&out)).transpose()?;
        let public_key = files
            .as_ref()
            .map(|it| requested_key(&it.request))
            .transpose()
            .map_err(Failure::from_error)?;
        let mut request = v1::AddKmipClientRequest {
            key_id: key.key_id,
            client_name: name.clone(),
            public_key: public_key.unwrap_or_default(),
            certificate: given.unwrap_or_default(),
            validity_days: days,
            voucher,
        };
        let mut added = waiting(client.call(request.clone())).await;
        // A caller who is an operator too needs no second command. The error names the key of an alias.
        if let Err(error) = &added
            && error.reason() == Reason::NeedsVoucher
            && request.voucher.is_none()
            && connect.operator_cert.is_some()
            && !connect.cert_overrides_operator()
        {
            let vouch = v1::VouchForKmipClientRequest {
                key_id: error.subject().unwrap_or_default().to_owned(),
                fingerprint: hex::encode(fingerprint(&request.certificate)),
            };
            request.voucher = Some(waiting(connect.operator()?.call(vouch)).await?.voucher);
            added = waiting(client.call(request)).await;
        }
        let added = added.map_err(|error| match &files {
            Some(files) => files.rejected(error),
            None => error.into(),
        })?;
        let digits = hex::encode(fingerprint(&added.certificate));
        let write = || {
            files.map_or(Ok(()), |files| files.write(&added.certificate).map(drop))?;
            authority_file
                .write(pem::encode("CERTIFICATE", &added.authority_certificate).as_bytes())?;
            let chain = [&*added.certificate, &added.authority_certificate];
            bundle.zip(private_key).map_or(Ok(()), |(bundle, key)| bundle.write(&name, &key, chain))
        };
        write().map_err(|failure| {
            failure.next(format!("the client was added: add it again with another --out, and remove the certificate {digits}"))
        })?;
        let client = added.client.unwrap_or_default();
        if !client.enabled {
            errln!(
                "warning: its user is disabled, so it cannot call yet: `keyward principal enable {}`",
                client.arn
            );
        }
        let not_after = client
            .certificates
            .iter()
            .find(|it| it.fingerprint == digits)
            .and_then(|it| it.not_after);
        print_fields(
            format,
            &fields![
                Arn = client.arn,
                Fingerprint = digits,
                NotAfter = date(not_after.as_ref()),
                Directory = out
            ],
        );
        Ok(())
    }
}
