//! `keyward cluster invite`: invites a new node.

use keyward_client::Client;
use keyward_proto::v1;
use keyward_terminal::invitation::encode;
use keyward_terminal::output::{
    Format, check_secret_output, date, errln, format_fields, print_secret,
};
use keyward_terminal::{Failure, fields};

/// Creates an invitation and prints it.
pub async fn invite(client: &Client, format: Format, seconds: u32) -> Result<(), Failure> {
    check_secret_output()?;
    let request = v1::InviteRequest { valid_seconds: Some(seconds) };
    let invited = client.call(request).await?;
    let (node, expires) = (invited.node_id, date(invited.expires.as_ref()));
    let invitation = encode(&invited);
    let if_lost = "the invitation is lost: run the command again for another one";
    match format {
        Format::Json => {
            let fields = fields![Token = *invitation, NodeId = node, Expires = expires];
            print_secret(&format_fields(format, &fields), if_lost)?;
        }
        // Only the invitation goes to standard output, so that it can be piped.
        Format::Table => {
            print_secret(&invitation, if_lost)?;
            errln!(
                "Node {node} can join once, until {expires}. Keep this line secret: whoever has it \
                 can join. On the other machine:\n  keyward cluster join --address HOST:PORT      \
                 (asks for the line)"
            );
        }
    }
    Ok(())
}

/// Creates an invitation, and returns it.
pub async fn new_invitation(
    client: &Client,
    seconds: u32,
) -> Result<zeroize::Zeroizing<String>, Failure> {
    Ok(encode(&client.call(v1::InviteRequest { valid_seconds: Some(seconds) }).await?))
}
