//! Seals a secret to a TPM 2.0.
