//! Signatures of digests and saved heads: SHA256withRSA, as in CloudTrail. The signature of a file
//! is stored beside it, in hexadecimal digits.

use std::path::{Path, PathBuf};

use keyward_crypto::{Key, PublicKey};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, InputError, Kind};
use keyward_model::{Algorithm, KeySpec, MessageType};
use keyward_terminal::{Failure, NewFile};

const SPECS: [KeySpec; 3] = [KeySpec::Rsa2048, KeySpec::Rsa3072, KeySpec::Rsa4096];
const ALGORITHM: Algorithm = Algorithm::RsaPkcs1Sha256;

pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(ring::digest::digest(&ring::digest::SHA256, bytes))
}

pub fn signature_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".sig");
    name.into()
}

/// Writes a new file with the mode of audit segments.
pub fn write_new(path: &Path, content: &[u8]) -> Result<(), Failure> {
    NewFile::open(path, 0o640)?.write(content)
}

fn read_pem<T>(
    path: &Path,
    read: fn(&Input) -> Result<T, InputError>,
    needs: &str,
) -> Result<T, Failure> {
    let file = Input::file(path, Kind::PEM)
        .map_err(|error| Failure::from(error).next(format!("{needs}: check {}", path.display())))?;
    read(&file).map_err(|error| Failure::usage(error.to_string()).next(needs))
}

fn not_rsa(path: &Path) -> Failure {
    Failure::usage(format!("{} is not an RSA key of 2048, 3072 or 4096 bits", path.display())).next(
        "openssl genrsa -out audit.key 3072; openssl pkey -in audit.key -pubout -out audit.pub",
    )
}

/// An auditor's private key.
pub struct FileSigner(Key);

impl FileSigner {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let der = read_pem(path, Input::pkcs8, "--signing-key needs a private key")?;
        let key = SPECS.into_iter().find_map(|spec| Key::parse(spec, &der).ok());
        key.map(Self).ok_or_else(|| not_rsa(path))
    }

    /// Returns a fingerprint of the public key, with the same length as CloudTrail's fingerprints.
    pub fn fingerprint(&self) -> String {
        sha256(self.0.public_key().unwrap_or_default())[..32].to_owned()
    }

    /// Signs `message`, stores the signature beside the file `path`, and returns it.
    pub fn sign(&self, path: &Path, message: &[u8]) -> Result<String, Failure> {
        let signature = self.0.sign(ALGORITHM, MessageType::Raw, message, &*RealEnv.entropy());
        let signature = hex::encode(signature.map_err(Failure::from_error)?);
        write_new(&signature_path(path), signature.as_bytes())?;
        Ok(signature)
    }
}

/// An auditor's public key.
pub struct FileVerifier(PublicKey);

impl FileVerifier {
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let der = read_pem(path, Input::public_key, "--public-key needs a public key")?;
        let key = SPECS.into_iter().find_map(|spec| PublicKey::parse(spec, &der).ok());
        key.map(Self).ok_or_else(|| not_rsa(path))
    }

    /// Returns the signature beside the file `path`, if it is valid for `message`.
    pub fn verify(&self, path: &Path, message: &[u8]) -> Result<String, String> {
        let signature = Input::file(signature_path(path), Kind::DIGITS)
            .and_then(|file| file.hex())
            .map_err(|error| {
                let file = signature_path(path);
                format!("cannot read the signature {}: {}", file.display(), error.detail())
            })?;
        match self.0.verify(ALGORITHM, MessageType::Raw, message, &signature) {
            Ok(()) => Ok(hex::encode(signature)),
            Err(_) => {
                Err("the signature is invalid: the file was changed, or has another signer"
                    .to_owned())
            }
        }
    }
}
