//! The token of a web identity.

use zeroize::Zeroizing;

use crate::{Input, InputError};

impl Input {
    /// Returns a JSON Web Token, which has only characters that a form need not encode. The check of
    /// its form keeps the secret in a wrong file from being sent anywhere.
    pub fn web_identity_token(&self) -> Result<Zeroizing<String>, InputError> {
        let text = self.text()?;
        let token = text.trim();
        if token.is_empty() {
            return Err(
                self.error("it is empty: check the step or the volume that writes the token")
            );
        }
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.=".contains(&byte);
        if !token.bytes().all(is_allowed) || token.split('.').count() != 3 {
            return Err(text.error(
                "it is not a JSON Web Token: the file must have only the token, which is three parts \
                 of base64url with dots between them, on one line",
            ));
        }
        Ok(token.to_owned().into())
    }
}
