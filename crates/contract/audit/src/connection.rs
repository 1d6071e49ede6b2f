//! The parts of a record that are the same for all calls of a connection: the caller and the
//! client. They are serialized once, and each record copies the bytes.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use keyward_model::{AccountId, EntityKind, PrincipalArn, Timestamp};

use crate::json::{self, Value};

/// Maximum size of a user agent, in bytes. CloudTrail truncates longer ones, too.
const USER_AGENT_BYTES_MAX: usize = 1024;

/// The TLS connection that calls arrive on, as audit records describe it.
#[derive(Debug)]
pub struct ConnectionInfo {
    ip: IpAddr,
    tls_version: &'static str,
    cipher_suite: String,
    /// The user agent of the first call, and the client as records describe it.
    first: OnceLock<(Option<String>, Arc<ClientDetails>)>,
}

impl ConnectionInfo {
    /// Creates the description from the peer's address, the TLS version as CloudTrail writes it,
    /// and the IANA name of the cipher suite.
    #[must_use]
    pub fn new(ip: IpAddr, tls_version: &'static str, cipher_suite: String) -> Self {
        Self { ip, tls_version, cipher_suite, first: OnceLock::new() }
    }

    /// Returns the peer's address.
    #[must_use]
    pub const fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Returns whether the connection uses TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.tls_version.starts_with("TLS")
    }

    /// Returns the client with its user agent. Calls with the same user agent as the connection's
    /// first call share one value.
    #[must_use]
    pub fn client(&self, user_agent: Option<&str>) -> Arc<ClientDetails> {
        let describe = || {
            let cipher_suite = &self.cipher_suite;
            let tls = Tls { version: self.tls_version, cipher_suite, host: None };
            Arc::new(ClientDetails::new(Some(self.ip), user_agent, Some(tls)))
        };
        let first = self.first.get_or_init(|| (user_agent.map(str::to_owned), describe()));
        if first.0.as_deref() == user_agent { Arc::clone(&first.1) } else { describe() }
    }
}

/// A principal, and the certificate or the access key that it used, as serialized JSON.
#[derive(Clone, Debug)]
pub struct Actor {
    /// The principal that acts.
    pub principal: PrincipalArn,
    /// The account whose budgets the records use. By default, that of the principal.
    pub payer: AccountId,
    /// Whether this is a web identity, or a session that derives from one.
    pub has_token: bool,
    /// `,"certificateSerial":"..."`, and the fingerprint. Empty for an access key.
    pub(crate) serial: Box<[u8]>,
    /// `{"type":...}`.
    identity: Box<[u8]>,
    /// Whether `identity` has the `principalId`.
    has_id: bool,
    /// `,"recipientAccountId":"..."`.
    pub(crate) account: Box<[u8]>,
}

/// The subject of a verified web identity token.
#[derive(Clone, Copy, Debug)]
pub struct TokenSubject<'a> {
    /// The ARN of the OpenID Connect provider.
    pub provider: &'a str,
    /// The issuer's URL without `https://`. It needs no escapes in JSON.
    pub issuer: &'a str,
    /// The claim `sub`.
    pub subject: &'a str,
    /// The client id that the token is meant for.
    pub audience: &'a str,
}

fn serialize(write: impl FnOnce(&mut Vec<u8>)) -> Box<[u8]> {
    let mut out = Vec::new();
    write(&mut out);
    out.into()
}

fn identity_type(arn: &PrincipalArn) -> &'static str {
    match arn.kind() {
        EntityKind::User => "IAMUser",
        EntityKind::Service => "AWSService",
        _ => "Role",
    }
}

impl Actor {
    /// Serializes the principal `arn`, which authenticated with the certificate
    /// `certificate_serial`.
    #[must_use]
    pub fn new(arn: &PrincipalArn, certificate_serial: &[u8]) -> Self {
        let serial = serialize(|out| {
            json::name(out, "certificateSerial");
            out.push(b'"');
            json::hex(out, certificate_serial);
            out.push(b'"');
        });
        Self::from_parts(arn, None, serial)
    }

    /// Serializes the principal `arn`, which signed its request with the access key
    /// `access_key_id`.
    #[must_use]
    pub fn of_access_key(arn: &PrincipalArn, access_key_id: &str) -> Self {
        Self::from_parts(arn, Some(access_key_id), Box::default())
    }

    /// Serializes a session of the principal `arn`. `session_arn` is the ARN of a role session,
    /// `source` the principal that began it, and `invoked_by` the service that calls with it.
    /// `user_id` is the value of `aws:userid`, and `issued` when the session began. `token` is the
    /// web identity that began the session or its chain.
    #[must_use]
    pub fn of_session(
        arn: &PrincipalArn,
        access_key_id: &str,
        session_arn: Option<&str>,
        source: &PrincipalArn,
        invoked_by: Option<&str>,
        (user_id, issued): (&str, Timestamp),
        token: Option<TokenSubject<'_>>,
    ) -> Self {
        let claim =
            |name| token.map(|token| format!("{}:{name}", token.issuer)).unwrap_or_default();
        let (sub, aud) = (claim("sub"), claim("aud"));
        let claims = [
            (sub.as_str(), token.map(|token| token.subject).into()),
            (aud.as_str(), token.map(|token| token.audience).into()),
        ];
        let federation = [
            ("federatedProvider", token.map(|token| token.provider).into()),
            ("attributes", Value::Object(&claims)),
        ];
        let issued = format!("{:.19}Z", json::iso_8601_text(issued));
        let attributes = [("creationDate", Value::Str(&issued))];
        let issuer = [("type", Value::Str(identity_type(arn))), ("arn", arn.as_str().into())];
        let context = [
            ("sessionIssuer", Value::Object(&issuer)),
            ("sourceIdentity", source.as_str().into()),
            ("webIdFederationData", token.map_or(Value::Absent, |_| Value::Object(&federation))),
            ("attributes", Value::Object(&attributes)),
        ];
        let identity = [
            ("type", Value::Str(session_arn.map_or(identity_type(arn), |_| "AssumedRole"))),
            ("principalId", user_id.into()),
            ("arn", session_arn.unwrap_or(arn.as_str()).into()),
            ("accountId", account_in(arn.as_str()).into()),
            ("accessKeyId", access_key_id.into()),
            ("sessionContext", Value::Object(&context)),
            ("invokedBy", invoked_by.into()),
        ];
        Self {
            identity: serialize(|out| json::object(out, &identity)),
            has_id: true,
            has_token: token.is_some(),
            ..Self::of_access_key(arn, access_key_id)
        }
    }

    /// Serializes the subject of a token that asks for a session of `role`. The record belongs to
    /// the role's account.
    #[must_use]
    pub fn of_web_identity(role: &PrincipalArn, token: TokenSubject<'_>) -> Self {
        let TokenSubject { provider, subject, audience, .. } = token;
        let id = format!("{provider}:{audience}:{subject}");
        let identity = [
            ("type", Value::Str("WebIdentityUser")),
            ("principalId", Value::Str(&id)),
            ("userName", subject.into()),
            ("identityProvider", provider.into()),
        ];
        Self {
            identity: serialize(|out| json::object(out, &identity)),
            has_id: true,
            has_token: true,
            ..Self::from_parts(role, None, Box::default())
        }
    }

    /// Adds the SHA-256 of the certificate.
    #[must_use]
    pub fn with_fingerprint(self, fingerprint: &[u8; 32]) -> Self {
        let mut serial = self.serial.into_vec();
        json::name(&mut serial, "certificateFingerprint");
        serial.push(b'"');
        json::hex(&mut serial, fingerprint);
        serial.push(b'"');
        Self { serial: serial.into(), ..self }
    }

    /// Sets [`Self::payer`].
    #[must_use]
    pub fn paid_by(self, payer: AccountId) -> Self {
        Self { payer, ..self }
    }

    /// Writes `userIdentity`. The id is no part of the actor, because a connection can outlast its
    /// principal, and a new one can have the same name.
    pub(crate) fn write_identity(&self, out: &mut Vec<u8>, principal_id: Option<&str>) {
        out.extend_from_slice(&self.identity);
        if let Some(id) = principal_id.filter(|id| !self.has_id && !id.is_empty()) {
            out.pop();
            json::member(out, "principalId", id);
            out.push(b'}');
        }
    }

    fn from_parts(arn: &PrincipalArn, access_key_id: Option<&str>, serial: Box<[u8]>) -> Self {
        let account = account_in(arn.as_str()).unwrap_or_default();
        let name = arn.as_str().rsplit('/').next().filter(|_| arn.kind() == EntityKind::User);
        let identity = [
            ("type", Value::Str(identity_type(arn))),
            ("arn", arn.as_str().into()),
            ("accountId", account.into()),
            ("accessKeyId", access_key_id.into()),
            ("userName", name.into()),
        ];
        Self {
            principal: arn.clone(),
            payer: arn.account(),
            serial,
            has_id: false,
            has_token: false,
            identity: serialize(|out| json::object(out, &identity)),
            account: serialize(|out| json::member(out, "recipientAccountId", account)),
        }
    }
}

/// The TLS parameters of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Tls<'a> {
    /// The version in CloudTrail's notation: `TLSv1.3`.
    pub version: &'a str,
    /// The name of the cipher suite: `TLS_AES_256_GCM_SHA384`.
    pub cipher_suite: &'a str,
    /// The host name that the client requested.
    pub host: Option<&'a str>,
}

/// The client of a connection, as serialized JSON.
#[derive(Clone, Debug)]
pub struct ClientDetails {
    /// `,"sourceIPAddress":...,"userAgent":...,"tlsDetails":...`, without unknown members.
    pub(crate) members: Box<[u8]>,
    /// The client's address.
    pub ip: Option<IpAddr>,
    /// Whether the client uses TLS.
    pub is_secure: bool,
    /// The client's user agent, as in its records.
    pub user_agent: Option<Box<str>>,
}

impl ClientDetails {
    /// Serializes the peer's address, the client's user agent and the connection's TLS parameters.
    /// Records omit unknown values.
    #[must_use]
    pub fn new(ip: Option<IpAddr>, user_agent: Option<&str>, tls: Option<Tls<'_>>) -> Self {
        let user_agent =
            user_agent.map(|agent| &agent[..agent.floor_char_boundary(USER_AGENT_BYTES_MAX)]);
        let members = serialize(|out| {
            if let Some(ip) = ip {
                json::member(out, "sourceIPAddress", &ip.to_string());
            }
            if let Some(agent) = user_agent {
                json::member(out, "userAgent", agent);
            }
            if let Some(tls) = tls {
                json::name(out, "tlsDetails");
                let host = ("clientProvidedHostHeader", tls.host.into());
                let suite = ("cipherSuite", Value::Str(tls.cipher_suite));
                json::object(out, &[("tlsVersion", Value::Str(tls.version)), suite, host]);
            }
        });
        let is_secure = tls.is_some_and(|tls| tls.version.starts_with("TLS"));
        Self { members, ip, is_secure, user_agent: user_agent.map(Box::from) }
    }

    /// Serializes a client whose request another Region has forwarded. That Region reports the
    /// address, and whether the client uses TLS.
    #[must_use]
    pub fn forwarded(region: &str, ip: IpAddr, is_secure: bool, user_agent: Option<&str>) -> Self {
        let Self { members, user_agent, .. } = Self::new(Some(ip), user_agent, None);
        let mut members = members.into_vec();
        json::member(&mut members, "forwardedByRegion", region);
        Self { members: members.into(), ip: Some(ip), is_secure, user_agent }
    }
}

/// Returns the account in an ARN: `arn:partition:service:region:account:resource`.
pub(crate) fn account_in(arn: &str) -> Option<&str> {
    let mut colons = arn.bytes().enumerate().filter(|(_, byte)| *byte == b':').map(|(at, _)| at);
    let (begins, ends) = (colons.nth(3)? + 1, colons.next()?);
    let account = &arn[begins..ends];
    (account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit())).then_some(account)
}
