//! `keyward cluster claim`: fetches the CA file and the certificate for a key that the founding has
//! registered. The secret proves that they come from the Region.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyward_authority::{
    CERTIFICATE_BACKDATED_MS, Subject, requested_key, signing_request_for, subject_of,
};
use keyward_client::{Client, ClientConfig};
use keyward_connection::{BootstrapError, BootstrapSecret};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::PrincipalArn;
use keyward_node::bootstrap::messages::{Request, Response};
use keyward_node::bootstrap::{inputs, messages};
use keyward_node::files::write_durably;
use keyward_node::setup::entry::RETRY_INTERVAL;
use keyward_node::setup::{absolute, create_directory};
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, errln, outln, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields, pem, shell_word};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::cluster::{WAIT_SECONDS, given_timeout};

/// The timeout of a call to the Region.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest interval between two lines about what the command waits for.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The options of `keyward cluster claim`.
#[derive(Args, Clone, Debug)]
pub struct ClaimArgs {
    /// File with the bootstrap secret
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// Directory for ca.pem and certificate.pem
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Recovery key in which to pin the Region's authority; repeat it for shares. Needs the
    /// operator's key
    #[arg(long, value_name = "FILE")]
    recovery_key: Vec<PathBuf>,
    /// How long to wait for the Region to form, in seconds
    #[arg(long, default_value_t = WAIT_SECONDS, value_name = "SECONDS")]
    timeout: u64,
}

/// A principal's certificate, and that of its authority. Both are DER.
struct Certificates {
    authority: Vec<u8>,
    own: Vec<u8>,
    principal: PrincipalArn,
    /// When it was issued, and when it expires, in seconds.
    issued: i64,
    not_after: i64,
}

impl Certificates {
    /// Returns `None` unless the authority has issued the certificate, for this key.
    fn new(authority: Vec<u8>, own: Vec<u8>, key: &[u8]) -> Option<Self> {
        let (_, issuer) = X509Certificate::from_der(&authority).ok()?;
        let (_, parsed) = X509Certificate::from_der(&own).ok()?;
        parsed.verify_signature(Some(issuer.public_key())).ok()?;
        let Subject::Principal(principal) = subject_of(&parsed)? else { return None };
        let issued = parsed.validity().not_before.timestamp() + CERTIFICATE_BACKDATED_MS / 1000;
        let not_after = parsed.validity().not_after.timestamp();
        let fits = parsed.public_key().raw == key;
        fits.then_some(Self { authority, own, principal, issued, not_after })
    }

    /// Returns whether half of the certificate's lifetime is over.
    fn is_due(&self) -> bool {
        RealEnv.wall_now_ms() / 1000 >= self.issued.midpoint(self.not_after)
    }
}

/// The owner of a private key, who claims a certificate for it.
struct Claimant<'a> {
    endpoints: &'a [String],
    private_key: keyward_input::Bytes,
    signing_request: Vec<u8>,
    public_key: Vec<u8>,
}

impl Claimant<'_> {
    fn certificates(&self, authority: Vec<u8>, own: Vec<u8>) -> Result<Certificates, Failure> {
        Certificates::new(authority, own, &self.public_key)
            .ok_or_else(|| Failure::new("the Region returned a certificate for another key"))
    }

    fn client(&self, certificates: &Certificates) -> Result<Client, Failure> {
        let text = |der| pem::encode("CERTIFICATE", der).as_bytes().to_vec();
        Ok(Client::new(&ClientConfig {
            endpoints: self.endpoints.to_vec(),
            authority: text(&certificates.authority),
            certificate: text(&certificates.own),
            private_key: self.private_key.clone(),
            timeout: CALL_TIMEOUT,
        })?)
    }

    /// Asks the nodes in turn, until one has the certificate or all have refused.
    async fn fetch(
        &self,
        secret: &BootstrapSecret,
        wait: Duration,
    ) -> Result<Certificates, Failure> {
        let request = Request::Claim(self.signing_request.clone());
        let began = RealEnv.boot_now();
        let mut reported = (String::new(), began);
        loop {
            let (mut reasons, mut may_pass) = (Vec::new(), false);
            for endpoint in self.endpoints {
                let (why, is_temporary) = match messages::send(endpoint, secret, &request).await {
                    Ok(Response::Claimed(it)) => return self.certificates(it.authority, it.certificate),
                    Ok(Response::Rejected(why)) => return Err(Failure::new(why).next(
                        "check --key. An operator can issue a certificate for the key, and `keyward \
                         cluster recover-operator` one for a new operator",
                    )),
                    Ok(Response::Later(why)) => (why, true),
                    Ok(Response::Answer(_) | Response::Released | Response::Founded | Response::Refreshed(_)) => ("its answer is for another request".into(), false),
                    Err(e @ (BootstrapError::WrongSecret | BootstrapError::NoSecret)) => {
                        (e.to_string(), false)
                    }
                    Err(error) => (error.to_string(), true),
                };
                reasons.push(format!("{endpoint}: {why}"));
                may_pass |= is_temporary;
            }
            let (reasons, now) = (reasons.join("; "), RealEnv.boot_now());
            if !may_pass {
                return Err(Failure::new(reasons).next("check --secret-file and --endpoint"));
            }
            if now - began >= wait {
                return Err(Failure::new(format!("the Region has not formed in time: {reasons}"))
                    .next(
                        "the log and /readyz of each node say what it waits for. A load balancer \
                           passes nothing on until a node is ready",
                    ));
            }
            if reasons != reported.0 && now >= reported.1 + REPORT_INTERVAL {
                errln!("waiting for the Region: {reasons}");
                reported = (reasons, now);
            }
            RealEnv.sleep(RETRY_INTERVAL).await;
        }
    }

    /// Renews the certificate, as its holder always can.
    async fn renew(&self, old: &Certificates) -> Result<Certificates, Failure> {
        let request = v1::RenewCertificateRequest {
            certificate_signing_request: self.signing_request.clone(),
            validity_in_seconds: u32::try_from(old.not_after - old.issued).ok(),
        };
        let new = self.client(old)?.call(request).await?;
        self.certificates(new.ca_certificate, new.certificate)
    }
}

fn read_claimant<'a>(endpoints: &'a [String], key: &Path) -> Result<Claimant<'a>, Failure> {
    if endpoints.is_empty() {
        return Err(Failure::usage("--endpoint is missing").next("pass a node's HOST:PORT"));
    }
    if let Some(bad) = endpoints.iter().find(|one| keyward_client::host_and_port(one).is_none()) {
        return Err(Failure::usage(format!("--endpoint is '{bad}': expected HOST:PORT")));
    }
    let input = Input::file(key, Kind::PEM)?;
    let block = input.private_key()?;
    let signing_request = signing_request_for(&block.der)
        .map_err(|_| input.error("the key must be ECDSA with P-256 or P-384, or Ed25519"))?;
    let public_key = requested_key(&signing_request).map_err(Failure::from_error)?;
    Ok(Claimant { endpoints, private_key: block.to_pem(), signing_request, public_key })
}

impl ClaimArgs {
    /// Returns the options of a claim that another command makes.
    #[must_use]
    pub const fn new(secret_file: PathBuf, out: PathBuf, recovery_key: Vec<PathBuf>) -> Self {
        Self { secret_file, out, recovery_key, timeout: WAIT_SECONDS }
    }

    /// Writes the CA file and the certificate for a key, and prints nothing.
    pub async fn write_files(&self, endpoints: &[String], key: &Path) -> Result<(), Failure> {
        self.obtain(&read_claimant(endpoints, key)?).await.map(drop)
    }

    fn files(&self) -> Result<[PathBuf; 2], Failure> {
        let out = absolute(&self.out)?;
        Ok(["ca.pem", "certificate.pem"].map(|name| out.join(name)))
    }

    /// Returns the certificates, and whether they had to be fetched. Existing ones are reused
    /// unless they are due for renewal.
    async fn obtain(&self, claimant: &Claimant<'_>) -> Result<(Certificates, bool), Failure> {
        let [ca_file, certificate_file] = self.files()?;
        let existing =
            pem::certificate(&ca_file).ok().zip(pem::certificate(&certificate_file).ok());
        let existing = existing.and_then(|(ca, own)| claimant.certificates(ca, own).ok());
        let existing = existing.filter(|certificates| !certificates.is_due());
        let is_fetched = existing.is_none();
        let certificates = match existing {
            Some(existing) => existing,
            None => {
                let secret = inputs::required_secret(&self.secret_file)?;
                create_directory(&absolute(&self.out)?, 0o750)?;
                let wait = given_timeout(self.timeout).unwrap_or(Duration::from_secs(WAIT_SECONDS));
                let mut fetched = claimant.fetch(&secret, wait).await?;
                if fetched.is_due() {
                    match claimant.renew(&fetched).await {
                        Ok(renewed) => fetched = renewed,
                        Err(failure) => {
                            errln!("warning: the certificate was not renewed: {failure}")
                        }
                    }
                }
                for (file, der) in
                    [(&ca_file, &fetched.authority), (&certificate_file, &fetched.own)]
                {
                    write_durably(file, pem::encode("CERTIFICATE", der).as_bytes(), 0o644)?;
                }
                fetched
            }
        };
        if !self.recovery_key.is_empty() {
            crate::recovery_key::pin(&claimant.client(&certificates)?, &self.recovery_key).await?;
        }
        Ok((certificates, is_fetched))
    }
}

/// Writes the CA file and the certificate, and prints the variables that name them.
pub async fn claim(args: ClaimArgs, connect: &ConnectArgs, format: Format) -> Result<(), Failure> {
    let key = connect.key.as_ref().or(connect.operator_key.as_ref()).ok_or_else(|| {
        Failure::usage("--key is missing")
            .next("pass the private key for bootstrap.operator_key or bootstrap.backup_key")
    })?;
    let (certificates, is_fetched) = args.obtain(&read_claimant(&connect.endpoint, key)?).await?;
    let (key, [ca_file, certificate_file]) = (absolute(key)?, args.files()?);
    let principal = &certificates.principal;
    let not_after =
        date(Some(&prost_types::Timestamp { seconds: certificates.not_after, nanos: 0 }));
    match format {
        Format::Json => print_fields(
            format,
            &fields![
                Arn = principal.to_string(),
                Ca = ca_file,
                Cert = certificate_file,
                Key = key,
                NotAfter = not_after,
                Fetched = is_fetched
            ],
        ),
        Format::Table => {
            let role = if principal.as_str().ends_with("/operator") { "OPERATOR_" } else { "" };
            let kept = if is_fetched { "" } else { " The files were there already." };
            outln!(
                "# The certificate of {principal} is valid until {not_after}.{kept}
export KEYWARD_ENDPOINTS={}
export KEYWARD_CA={}
export KEYWARD_{role}CERT={}
export KEYWARD_{role}KEY={}",
                shell_word(connect.endpoint.join(",")),
                shell_word(ca_file.display()),
                shell_word(certificate_file.display()),
                shell_word(key.display()),
            );
        }
    }
    Ok(())
}
