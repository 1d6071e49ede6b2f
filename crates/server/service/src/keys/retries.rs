//! The responses to retries of operations whose change was made.

use keyward_api::{
    CreateGrantResponse, CreateKeyResponse, DeleteImportedKeyMaterialResponse,
    ImportKeyMaterialResponse, Operation, PutKeyPolicyResponse, Response,
};
use keyward_model::{KeyState, KmsError};
use keyward_raft::NodeEnv;
use keyward_state::{Key, Receipt, Subject};

use super::Keys;
use super::context::CallContext;
use super::grants::token;
use super::metadata::metadata;

impl<E: NodeEnv> Keys<E> {
    /// Returns the response of the attempt that made the change. Returns `None` if the operation's
    /// handler does that: its response follows from the request and from the reply to its command.
    pub(crate) async fn repeat_response(
        &self,
        ctx: &CallContext<'_>,
        receipt: &Receipt,
    ) -> Result<Option<Response>, KmsError> {
        let key_id = || ctx.key().map(|permitted| permitted.arn.as_str().to_owned());
        Ok(Some(match (ctx.operation, &receipt.subject) {
            (Operation::CreateKey, Subject::Key(key)) => {
                self.await_new_key(ctx, key).await?;
                let state =
                    if key.state == KeyState::Disabled { KeyState::Enabled } else { key.state };
                let key = &Key { state, ..Key::clone(key) };
                Response::CreateKey(Box::new(CreateKeyResponse {
                    key_metadata: Some(metadata(ctx.state, ctx.region, key)),
                }))
            }
            (Operation::CreateGrant, Subject::Grant(id)) => {
                Response::CreateGrant(Box::new(CreateGrantResponse {
                    grant_token: token(ctx.key()?.key.id, id, self.host.response_nonce()),
                    grant_id: hex::encode(id),
                }))
            }
            (Operation::ImportKeyMaterial, Subject::Material(id)) => {
                Response::ImportKeyMaterial(Box::new(ImportKeyMaterialResponse {
                    key_id: key_id()?,
                    key_material_id: id.to_string(),
                }))
            }
            (Operation::DeleteImportedKeyMaterial, subject) => {
                Response::DeleteImportedKeyMaterial(Box::new(DeleteImportedKeyMaterialResponse {
                    key_id: key_id()?,
                    key_material_id: match subject {
                        Subject::Material(id) => id.to_string(),
                        _ => String::new(),
                    },
                }))
            }
            // The policy may be invalid by now, if it names a principal that was deleted.
            (Operation::PutKeyPolicy, _) => {
                Response::PutKeyPolicy(Box::new(PutKeyPolicyResponse {}))
            }
            _ => return Ok(None),
        }))
    }
}
