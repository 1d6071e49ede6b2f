//! Reports what a token can do, without changing it.
//!
//! A trial needs a key. The probe uses the root's key if there is one, and otherwise keys that live
//! only in its session. Small devices have no such keys, and some store a key permanently whatever
//! the template says. So the probe asks for none unless the token lists AES-GCM or AES key wrap,
//! which these devices lack.

use std::sync::Arc;
use std::time::Duration;

use cryptoki::mechanism::MechanismType;
use cryptoki::object::{Attribute, AttributeType};
use keyward_env::Entropy;
use keyward_hsm::{CryptoProvider, GCM_NONCE_BYTES, RingProvider, RootClock, RootError, RootId};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

use super::Pkcs11Config;
use super::error::SessionError;
use super::key::{KeyMaker, RootKey, read_rsa};
use super::mechanism::{KeyKind, Pkcs11Mechanism};
use super::pool::run_with_timeout;
use super::rsa::RsaUse;
use super::sealer::Sealer;
use super::token::{GENERATION_TIME, TokenConnector};
use super::trial::Trial;
use crate::module::{Mechanism, ObjectHandle, Session};
use crate::{gcm, signing_pair};

/// A measurement ends after this many rounds, or after this time.
const ROUNDS_MAX: usize = 200;
const MEASURING_TIME: Duration = Duration::from_millis(200);
const MESSAGE: &[u8; 32] = b"keyward asks what a token can do";
/// The object identifier of the curve P-256, in DER.
const P_256: [u8; 10] = [0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P_256_POINT_BYTES: usize = 65;

/// What the probe found out about a mechanism or a kind of key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenFinding {
    /// It works. The time is the median of one use.
    Works(Duration),
    /// It does not work, for this reason.
    Fails(String),
    /// The token lists it, but a trial would need a permanent key.
    Untried,
}

/// What a token is, and what it can do.
#[derive(Clone, Debug)]
pub struct TokenReport {
    /// The token's label.
    pub label: String,
    /// Its manufacturer.
    pub manufacturer: String,
    /// Its model.
    pub model: String,
    /// Its serial number.
    pub serial: String,
    /// The median time to get 16 random bytes from it, if it has a generator.
    pub latency: Option<Duration>,
    /// The root whose key it has under the key label.
    pub root: Option<RootId>,
    /// The mechanisms in order of preference, up to the first that works. One use is to wrap a
    /// value and to unwrap it.
    pub mechanisms: Vec<(Pkcs11Mechanism, TokenFinding)>,
    /// The key specs of a custom key store. One use is to encrypt or to sign.
    pub store_keys: Vec<(&'static str, TokenFinding)>,
}

/// Logs in to a token once, and reports what it can do. With `temporary_keys`, a token without
/// session keys gets permanent keys, which are destroyed again. Blocks.
///
/// # Errors
/// The errors of [`super::Pkcs11Root::open`] about the module, the token, the PIN and the key.
pub fn probe_token(
    config: Pkcs11Config,
    clock: Arc<dyn RootClock>,
    entropy: Arc<dyn Entropy>,
    temporary_keys: bool,
) -> Result<TokenReport, RootError> {
    let timeout = config.timeout;
    // Unlocked memory is allowed: this holds no key, and ends soon.
    let connector = TokenConnector::new(config, entropy, true)?;
    let (connector, token, (session, _claim)) = run_with_timeout(timeout, move || {
        let epoch = connector.module.enter();
        let token = connector.only_token()?;
        let session = connector.log_in(&token, temporary_keys)?;
        drop(epoch);
        Ok::<_, RootError>((connector, token, session))
    })??;
    run_with_timeout(timeout.max(GENERATION_TIME), move || {
        let _epoch = connector.module.enter();
        let offered = token.slot.mechanisms();
        let mut report = TokenReport {
            label: token.info.label.clone(),
            manufacturer: unpadded(token.info.manufacturer.as_str()),
            model: unpadded(token.info.model.as_str()),
            serial: token.info.serial.clone(),
            latency: None,
            root: None,
            mechanisms: Vec::new(),
            store_keys: Vec::new(),
        };
        let filled = offered.map_err(SessionError::from).and_then(|offered| {
            let mut random = [0; 8];
            connector.entropy.fill(&mut random);
            let label = format!("keywardprobe{}", hex::encode(random));
            let (connector, session, clock) = (&connector, &session, &*clock);
            Probe { connector, session, clock, offered, label }.fill(&mut report, temporary_keys)
        });
        session.close();
        filled?;
        Ok(report)
    })?
}

/// Strips trailing padding. Some tokens pad their strings with NUL bytes instead of spaces.
fn unpadded(text: &str) -> String {
    text.trim_end_matches(['\0', ' ']).to_owned()
}

struct Probe<'a> {
    connector: &'a TokenConnector,
    session: &'a Session,
    clock: &'a dyn RootClock,
    offered: Vec<MechanismType>,
    /// The label of the probe's own keys.
    label: String,
}

type Measured = Result<Duration, SessionError>;

impl Probe<'_> {
    fn fill(&self, report: &mut TokenReport, temporary_keys: bool) -> Result<(), SessionError> {
        report.latency = self.measure(|| Ok(self.session.random(16)?)).ok();
        let has_session_keys = self.has_session_keys()?;
        let mut maker = (has_session_keys || temporary_keys)
            .then(|| KeyMaker::new(self.session, &*self.connector.entropy, !has_session_keys));
        let key = RootKey::find(self.session, &self.connector.key_label, None)?;
        report.root = key.as_ref().map(|key| key.id.clone());
        report.mechanisms = self.mechanisms(key, maker.as_mut())?;

        use MechanismType as M;
        type Test<'a> = fn(&Probe<'a>, &mut KeyMaker<'_>) -> Measured;
        let specs: [(&str, [M; 2], Test<'_>); 3] = [
            ("SYMMETRIC_DEFAULT", [M::AES_KEY_GEN, M::AES_GCM], Probe::encrypt),
            ("RSA_2048", [M::RSA_PKCS_KEY_PAIR_GEN, M::RSA_PKCS], Probe::sign_with_rsa),
            ("ECC_NIST_P256", [M::ECC_KEY_PAIR_GEN, M::ECDSA], Probe::sign_with_ecdsa),
        ];
        for (spec, needed, test) in specs {
            let lacking = needed.iter().find(|mechanism| !self.offered.contains(mechanism));
            let found = match (lacking, &mut maker) {
                (Some(lacking), _) => TokenFinding::Fails(format!("the token lacks {lacking}")),
                (None, None) => TokenFinding::Untried,
                (None, Some(maker)) => {
                    let measured = test(self, maker);
                    maker.destroy()?;
                    finding(measured)
                }
            };
            report.store_keys.push((spec, found));
        }
        Ok(())
    }

    fn has_session_keys(&self) -> Result<bool, SessionError> {
        let is_listed = |mechanism: &Pkcs11Mechanism| {
            mechanism.key_kind() != KeyKind::Rsa && mechanism.is_offered(&self.offered)
        };
        if !Pkcs11Mechanism::ALL.iter().any(is_listed) {
            return Ok(false);
        }
        let mut maker = KeyMaker::new(self.session, &*self.connector.entropy, false);
        let Ok(key) = maker.aes(&self.label, true) else { return Ok(false) };
        let attributes = self.session.get_attributes(key, &[AttributeType::Token]);
        maker.destroy()?;
        Ok(matches!(attributes?[..], [Attribute::Token(false)]))
    }

    fn mechanisms(
        &self,
        key: Option<RootKey>,
        mut maker: Option<&mut KeyMaker<'_>>,
    ) -> Result<Vec<(Pkcs11Mechanism, TokenFinding)>, SessionError> {
        let TokenConnector { entropy, arena, mechanism: named, .. } = self.connector;
        let (session, entropy) = (self.session, &**entropy);
        let mut trial = Trial::new(session, entropy, arena, &self.offered, *named);
        let is_untried = key.is_none() && maker.is_none();
        let working = match (key, &mut maker) {
            (Some(key), _) => trial.with_key(&key, true).map(|mechanism| (key, mechanism)),
            (None, Some(maker)) => trial.with_new_key(maker, &self.label)?,
            (None, None) => None,
        };
        let mut findings = Vec::new();
        for mechanism in named.map_or(Pkcs11Mechanism::ALL.to_vec(), |named| vec![named]) {
            if let Some((key, _)) = working.as_ref().filter(|(_, works)| *works == mechanism) {
                let sealer = Sealer { session, key, mechanism, entropy };
                findings.push((mechanism, finding(self.measure(|| sealer.self_test(arena)))));
                break;
            }
            let failure = trial.failures.iter().find(|(failed, _)| *failed == mechanism);
            let fails = |why: &str| TokenFinding::Fails(why.to_owned());
            let found = match failure {
                Some((_, why)) => fails(why),
                None if !trial.candidates.contains(&mechanism) => {
                    fails("the token does not list it")
                }
                None if is_untried => TokenFinding::Untried,
                None => fails("the root's key does not allow it"),
            };
            findings.push((mechanism, found));
        }
        maker.map_or(Ok(()), |maker| maker.destroy())?;
        Ok(findings)
    }

    fn encrypt(&self, maker: &mut KeyMaker<'_>) -> Measured {
        let (key, entropy) = (maker.aes(&self.label, true)?, &*self.connector.entropy);
        let source = gcm::detect(self.session, key, entropy)?;
        self.measure(|| {
            let mut fresh = [0; GCM_NONCE_BYTES];
            entropy.fill(&mut fresh);
            Ok(gcm::encrypt(self.session, key, source, fresh, MESSAGE, MESSAGE)?)
        })
    }

    /// Generates a key pair with the attributes that a custom key store insists on. Returns its
    /// private and its public object.
    fn signing_pair(
        &self,
        maker: &mut KeyMaker<'_>,
        mechanism: &Mechanism<'_>,
        shape: &[Attribute],
    ) -> Result<[ObjectHandle; 2], SessionError> {
        let mut id = vec![0; 16];
        self.connector.entropy.fill(&mut id);
        let both = [
            Attribute::Token(maker.permanent),
            Attribute::Id(id),
            Attribute::Label(self.label.clone().into()),
        ];
        let required = signing_pair::private_template(&both);
        let (public, private) = signing_pair::generate(self.session, mechanism, shape, &both)?;
        maker.keep_pair([private, public]);
        let types: Vec<_> = required.iter().map(Attribute::attribute_type).collect();
        let actual = self.session.get_attributes(private, &types)?;
        match actual.iter().find(|attribute| !required.contains(attribute)) {
            Some(wrong) => {
                Err(SessionError::broken(&format!("it ignores {}", wrong.attribute_type())))
            }
            None => Ok([private, public]),
        }
    }

    fn sign_with_rsa(&self, maker: &mut KeyMaker<'_>) -> Measured {
        let shape = [Attribute::ModulusBits(2048.into()), Attribute::PublicExponent(vec![1, 0, 1])];
        let [private, _] = self.signing_pair(maker, &Mechanism::RsaPkcsKeyPairGen, &shape)?;
        let key = read_rsa(self.session, private, RsaUse::Sign, &self.label)?;
        self.measure(|| key.sign(self.session, MESSAGE))
    }

    fn sign_with_ecdsa(&self, maker: &mut KeyMaker<'_>) -> Measured {
        let shape = [Attribute::EcParams(P_256.to_vec())];
        let [private, public] = self.signing_pair(maker, &Mechanism::EccKeyPairGen, &shape)?;
        let attributes = self.session.get_attributes(public, &[AttributeType::EcPoint])?;
        // Most tokens put a DER header in front of the point.
        let point = match &attributes[..] {
            [Attribute::EcPoint(point)] => point.last_chunk::<P_256_POINT_BYTES>(),
            _ => None,
        };
        let point = point.ok_or_else(|| SessionError::broken("it shows no public key"))?;
        let digest = RingProvider.sha256(&[MESSAGE]);
        let sign = || Ok(self.session.sign(&Mechanism::Ecdsa, private, &digest)?);
        let signature: Result<Vec<u8>, SessionError> = sign();
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
            .verify(MESSAGE, &signature?)
            .map_err(|_| SessionError::broken("its signature is wrong"))?;
        self.measure(sign)
    }

    /// Returns the median time of `work`.
    fn measure<T>(&self, work: impl Fn() -> Result<T, SessionError>) -> Measured {
        let (start, mut times) = (self.clock.boot_now(), Vec::new());
        loop {
            let before = self.clock.boot_now();
            work()?;
            let after = self.clock.boot_now();
            times.push(after.saturating_sub(before));
            if times.len() == ROUNDS_MAX || after.saturating_sub(start) >= MEASURING_TIME {
                times.sort_unstable();
                return Ok(times[times.len() / 2]);
            }
        }
    }
}

fn finding(measured: Measured) -> TokenFinding {
    measured.map_or_else(|error| TokenFinding::Fails(error.reason()), TokenFinding::Works)
}
