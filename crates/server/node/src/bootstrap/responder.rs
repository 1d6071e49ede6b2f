//! Answers those who know the bootstrap secret.

use std::path::PathBuf;
use std::sync::Arc;

use keyward_connection::{BootstrapHandler, BootstrapResponder, BootstrapSecret, Terminator};
use keyward_env::{BoxFuture, Env, RealEnv};
use keyward_founding::{Admission, Key, answer_as_member};
use keyward_model::PrincipalArn;
use keyward_service::Kms;
use keyward_terminal::Failure;

use super::inputs;
use super::messages::{Request, Response};
use super::waiting::Waiting;
use crate::config::BootstrapSection;

/// The role in which the node answers bootstrap requests.
pub enum Role {
    /// The node has no certificate yet.
    Waiting(Arc<Waiting>),
    /// The node has its certificate and is running.
    Member {
        /// The admissions of the other peers, if this node is the founder.
        admissions: Vec<(Key, Admission)>,
        /// The principals whose certificates can be claimed.
        principals: [PrincipalArn; 2],
        kms: Arc<Kms<RealEnv>>,
    },
}

pub struct Responder {
    secret_file: Option<PathBuf>,
    role: Role,
}

impl Responder {
    /// Answers on the gRPC port of `tls` from now on.
    pub fn attach(section: &BootstrapSection, role: Role, tls: &Terminator) -> Result<(), Failure> {
        let this = Self { secret_file: section.secret_file.clone(), role };
        tls.set_bootstrap(BootstrapResponder::new(this).map_err(Failure::from_error)?);
        Ok(())
    }

    async fn answer(&self, request: Request) -> Response {
        match (&self.role, request) {
            (Role::Waiting(waiting), Request::Question(question)) => {
                waiting.answer(question).await.map_or_else(Response::Later, Response::Answer)
            }
            (Role::Waiting(waiting), Request::Claim(_)) => {
                Response::Later(format!("the node waits for {}", waiting.reason()))
            }
            (Role::Waiting(waiting), Request::Found) => {
                waiting.release();
                Response::Released
            }
            (Role::Waiting(waiting), Request::Refresh(owner, step)) => {
                waiting.hold(owner, step).await.map_or_else(Response::Rejected, Response::Refreshed)
            }
            (Role::Member { .. }, Request::Refresh(..)) => {
                Response::Rejected("the Region exists".to_owned())
            }
            (Role::Member { .. }, Request::Found) => Response::Founded,
            (Role::Member { admissions, .. }, Request::Question(question)) => {
                Response::Answer(answer_as_member(admissions, &question))
            }
            (Role::Member { kms, .. }, Request::Claim(_))
                if kms.node().state().region.is_none() =>
            {
                Response::Later("the node has not caught up yet".to_owned())
            }
            (Role::Member { principals, kms, .. }, Request::Claim(request)) => {
                match kms.cluster.claim_certificate(principals, &request).await {
                    Ok(claimed) => Response::Claimed(claimed),
                    Err(error) if error.code.is_retryable() => {
                        Response::Later(error.message.to_string())
                    }
                    Err(error) => Response::Rejected(error.message.to_string()),
                }
            }
        }
    }
}

impl BootstrapHandler for Responder {
    /// Reads the file each time, so that its removal needs no restart.
    fn secret(&self) -> BoxFuture<'_, Option<BootstrapSecret>> {
        let file = self.secret_file.clone();
        Box::pin(RealEnv.blocking(move || inputs::secret(file.as_deref()).ok().flatten()))
    }

    fn respond(&self, request: Vec<u8>) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(async move {
            let response = match serde_json::from_slice(&request) {
                Ok(request) => self.answer(request).await,
                Err(_) => Response::Rejected("the node does not know this request".to_owned()),
            };
            serde_json::to_vec(&response).unwrap_or_default()
        })
    }
}
