//! Reads and checks the invitation that `keyward cluster invite` has printed.

use std::io::IsTerminal;
use std::path::Path;

use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind};
use keyward_model::{Region, RegionVersion};
use keyward_proto::v1;
use keyward_roots::RootSpec;
use keyward_terminal::Failure;
use keyward_terminal::invitation::INVITATION;
use prost::Message;

use crate::config::Config;

/// Fails if a node with this configuration could not use the invitation.
pub fn check_invitation(config: &Config, text: &str) -> Result<(), Failure> {
    check(config, &decode(&Input::memory("the invitation", text.as_bytes(), Kind::TOKEN)?)?)
}

/// Reads an invitation from its token.
pub fn decode(input: &Input) -> Result<v1::InviteResponse, Failure> {
    let decoded = INVITATION.decode(input).and_then(|message| {
        v1::InviteResponse::decode(&message[..])
            .map_err(|_| input.error("this is not a valid invitation: it cannot be decoded"))
    });
    decoded.map_err(|error| {
        Failure::from(error).next("pass the whole line that `keyward cluster invite` printed")
    })
}

/// Reads the invitation from a file, a pipe or a prompt, where other users cannot see it.
pub fn read(file: &Path) -> Result<Input, Failure> {
    if file.to_string_lossy().starts_with(INVITATION.prefix) {
        return Err(Failure::usage(
            "an invitation is a secret, but every user of this machine can read the arguments of a \
             process",
        )
        .next("omit it: `keyward cluster join` asks for it, or reads it from a pipe or a file"));
    }
    if file != Path::new("-") || !std::io::stdin().is_terminal() {
        keyward_terminal::pem::warn_if_exposed(file);
        return Ok(Input::argument(file, Kind::TOKEN)?);
    }
    keyward_terminal::prompt::paste("Invitation", &|input| INVITATION.decode(input).is_ok())
}

/// Returns the Region that has invited.
pub fn region(invited: &v1::InviteResponse) -> Result<Region, Failure> {
    let region = invited.region.parse();
    region.map_err(|e| Failure::new(format!("the invitation names an invalid Region: {e}")))
}

/// Fails if the invitation has expired, or contradicts the configuration.
pub fn check(config: &Config, invited: &v1::InviteResponse) -> Result<(), Failure> {
    let expires = invited.expires.map_or(0, |at| at.seconds.saturating_mul(1000));
    if expires <= RealEnv.wall_now_ms() {
        return Err(Failure::new("the invitation has expired, or this machine's clock is wrong")
            .next(
                "check `date`, or ask an operator for a new invitation (`keyward cluster invite`)",
            ));
    }
    let (region, own) = (region(invited)?, &config.node.region);
    if region != *own {
        return Err(Failure::new(format!(
            "node.region is {own}, but the invitation is for {region}"
        )));
    }
    if matches!(config.root, RootSpec::Peers(_))
        && invited.region_version < RegionVersion::PEER_ROOTS.number().into()
    {
        return Err(Failure::new(format!(
            "a root of the kind peers needs Region version {}, and this Region has {}",
            RegionVersion::PEER_ROOTS,
            invited.region_version
        ))
        .next("run `keyward cluster upgrade finalize`, and create a new invitation"));
    }
    match config.node.id.filter(|id| *id != invited.node_id) {
        None => Ok(()),
        Some(id) => Err(Failure::new(format!(
            "node.id is {id}, but the invitation is for node {}",
            invited.node_id
        ))
        .next("remove node.id: the certificate contains it")),
    }
}

#[cfg(test)]
mod tests {
    use keyward_terminal::invitation::encode;

    use super::*;

    #[test]
    fn an_invitation_is_decoded_whole_or_rejected() {
        let invited = v1::InviteResponse {
            region: "eu-west-1".to_owned(),
            node_id: 4,
            endpoints: vec!["kms-1:7100".to_owned()],
            ca_certificate: vec![1; 400],
            certificate: vec![2; 500],
            private_key: vec![3; 138],
            ..v1::InviteResponse::default()
        };
        let token = encode(&invited);
        let decode_text = |text: &str| decode(&Input::memory("f", text.as_bytes(), Kind::TOKEN)?);
        assert_eq!(decode_text(&format!("  {}\n", *token)).unwrap(), invited);
        for end in 0..token.len() {
            assert!(decode_text(&token[..end]).is_err(), "cut at {end}");
        }
        let mut changed = token.as_bytes().to_vec();
        let middle = changed.len() / 2;
        changed[middle] = if changed[middle] == b'A' { b'B' } else { b'A' };
        assert!(decode_text(std::str::from_utf8(&changed).unwrap()).is_err());
    }

    #[test]
    fn fuzz_invitation() {
        let invited = v1::InviteResponse {
            region: "eu-west-1".to_owned(),
            node_id: 4,
            endpoints: vec!["kms-1:7100".to_owned()],
            certificate: vec![2; 50],
            ..v1::InviteResponse::default()
        };
        let sample = encode(&invited).as_bytes().to_vec();
        crate::fuzz::fuzz(&[sample], |bytes| {
            if let Ok(input) = Input::memory("f", bytes, Kind::TOKEN) {
                let _ = decode(&input);
            }
        });
    }
}
