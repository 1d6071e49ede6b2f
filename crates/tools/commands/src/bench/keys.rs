//! Chooses the keys of a bench: which ones to create, or what those of `--key-id` are for.

use keyward_load::{Attempts, Call, ClientConnection, Key, KeyInfo, Keys, Mix, Reply};
use keyward_model::{KeySpec, KeyUsage};
use keyward_terminal::Failure;

use super::caller::Caller;

/// Returns the kinds of keys that the bench creates for a mix.
pub fn kinds(
    mix: &Mix,
    signing: Option<KeySpec>,
    mac: Option<KeySpec>,
) -> Vec<(KeySpec, KeyUsage)> {
    let all = [
        (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt),
        (signing.unwrap_or(KeySpec::P256), KeyUsage::SignVerify),
        (mac.unwrap_or(KeySpec::Hmac256), KeyUsage::GenerateVerifyMac),
    ];
    let needed: Vec<_> = all.into_iter().filter(|(_, usage)| mix.needs(*usage)).collect();
    if needed.is_empty() { vec![all[0]] } else { needed }
}

pub async fn describe(
    caller: &Caller,
    own: &ClientConnection,
    key: &str,
) -> Result<KeyInfo, Failure> {
    let reply = own.call(Call::DescribeKey { key }, Attempts::UntilTimeout).await;
    reply.and_then(Reply::into_key).map_err(|error| caller.failure(error))
}

/// Returns the keys of `--key-id`. Only signatures and MACs need the permission to describe them.
pub async fn existing(
    caller: &Caller,
    own: &ClientConnection,
    ids: &[String],
    mix: &Mix,
) -> Result<Keys, Failure> {
    if !mix.needs(KeyUsage::SignVerify) && !mix.needs(KeyUsage::GenerateVerifyMac) {
        return Ok(ids.to_vec().into());
    }
    let mut keys = Vec::with_capacity(ids.len());
    for id in ids {
        let key = describe(caller, own, id).await?;
        let Some((spec, usage)) = key.spec.zip(key.usage).filter(|(_, usage)| mix.needs(*usage))
        else {
            let spec = key.spec.map_or("an unknown spec", KeySpec::name);
            return Err(Failure::usage(format!("no operation of the mix can use {id} ({spec})"))
                .next("pass another --key-id, or change --mix"));
        };
        keys.push(Key { id: id.clone(), spec, usage });
    }
    let keys = Keys::from_iter(keys);
    let without_key = mix.operations().find(|operation| keys.of(*operation).is_empty());
    match without_key.and_then(|operation| Some((operation.name(), operation.key_usage()?.name())))
    {
        None => Ok(keys),
        Some((name, usage)) => Err(Failure::usage(format!("{name} needs a key for {usage}"))
            .next("add one with --key-id, or omit --key-id: the bench then creates its own keys")),
    }
}
