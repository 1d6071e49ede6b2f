//! The operations that make an object, return it, and end its use.

use keyward_api::objects::{
    FORMAT_OPAQUE, FORMAT_PKCS_1, FORMAT_RAW, RSA, USAGE_SIGN, USAGE_VERIFY,
};
use keyward_api::{
    CreateObjectRequest, CreateObjectResponse, DestroyObjectRequest, DestroyObjectResponse,
    OpenObjectRequest, OpenObjectResponse, UpdateObjectRequest, UpdateObjectResponse,
};
use keyward_kmip::ResultReason::{
    FeatureNotSupported, InvalidField, KeyCompressionTypeNotSupported, KeyFormatTypeNotSupported,
};
use keyward_kmip::object::{
    FORMAT_TRANSPARENT, generation, managed_object, registration, template, type_name,
};
use keyward_kmip::{Attribute, Fields, Item, KmipError, Tag, Value};
use keyward_model::KeySpec;
use zeroize::Zeroizing;

use crate::session::{Payload, Session, id_item, new_id};

const FORMAT_PKCS_8: i32 = 4;
const FORMAT_X_509: i32 = 5;
const LINK_TO_PUBLIC_KEY: i32 = 0x102;
const LINK_TO_PRIVATE_KEY: i32 = 0x103;
/// The Revocation Reason Codes for a compromised key and a compromised authority.
const COMPROMISES: [i32; 2] = [2, 3];

fn link(link_type: i32, to: &str) -> Attribute {
    let fields = vec![
        Item(Tag::LINK_TYPE, Value::Enumeration(link_type)),
        Item(Tag::LINKED_OBJECT_IDENTIFIER, Value::text(to)),
    ];
    Attribute::new("Link", Value::Structure(fields))
}

/// Gives a key the format that the client asks for.
fn convert(opened: &mut OpenObjectResponse, format: i32) -> Result<(), KmipError> {
    let content = Zeroizing::new(std::mem::take(&mut opened.content));
    let is_rsa = opened.algorithm == Some(RSA);
    // The encodings are the same for all sizes.
    let converted = match (&*opened.object_type, opened.format.unwrap_or(FORMAT_RAW), format) {
        (_, own, _) if own == format => Some(content.to_vec()),
        (_, FORMAT_RAW | FORMAT_OPAQUE, FORMAT_RAW | FORMAT_OPAQUE)
        | ("SymmetricKey", FORMAT_RAW, FORMAT_TRANSPARENT) => Some(content.to_vec()),
        ("PrivateKey", FORMAT_PKCS_1, FORMAT_PKCS_8) if is_rsa => {
            keyward_crypto::to_pkcs8(KeySpec::Rsa2048, &content).ok().map(|it| it.to_vec())
        }
        ("PrivateKey", FORMAT_PKCS_8, FORMAT_PKCS_1) if is_rsa => {
            keyward_crypto::from_pkcs8(&content).ok().map(|it| it.to_vec())
        }
        ("PublicKey", FORMAT_PKCS_1, FORMAT_X_509) if is_rsa => {
            keyward_crypto::to_public_key_info(KeySpec::Rsa2048, &content).ok()
        }
        ("PublicKey", FORMAT_X_509, FORMAT_PKCS_1) if is_rsa => {
            keyward_crypto::from_public_key_info(&content).ok()
        }
        _ => None,
    };
    let why = "Keyward cannot convert this object to that format: omit the Key Format Type";
    (opened.content, opened.format) =
        (converted.ok_or_else(|| KeyFormatTypeNotSupported.because(why))?, Some(format));
    Ok(())
}

impl Session {
    async fn store(&mut self, id: &str, request: CreateObjectRequest) -> Result<(), KmipError> {
        let request =
            CreateObjectRequest { key_id: self.key_id(), object_id: id.to_owned(), ..request };
        self.call::<CreateObjectResponse>(request).await?;
        self.placeholder = Some(id.to_owned());
        Ok(())
    }

    pub(crate) async fn create(&mut self, payload: Fields<'_>) -> Payload {
        let (object_type, id) = (payload.need(Tag::OBJECT_TYPE)?, new_id());
        let name = type_name(object_type).filter(|it| *it == "SymmetricKey");
        let name = name.ok_or_else(|| {
            InvalidField.because("Create makes only symmetric keys: use CreateKeyPair or Register")
        })?;
        self.store(&id, generation(name, template(payload, Tag::TEMPLATE_ATTRIBUTE)?)?).await?;
        Ok(vec![Item(Tag::OBJECT_TYPE, Value::Enumeration(object_type)), id_item(id)])
    }

    pub(crate) async fn create_key_pair(&mut self, payload: Fields<'_>) -> Payload {
        let (private_id, public_id) = (new_id(), new_id());
        let half = |object_type, tag, link| {
            let all = [
                template(payload, Tag::COMMON_TEMPLATE_ATTRIBUTE)?,
                template(payload, tag)?,
                vec![link],
            ];
            generation(object_type, all.into_iter().flatten())
        };
        let private = half(
            "PrivateKey",
            Tag::PRIVATE_KEY_TEMPLATE_ATTRIBUTE,
            link(LINK_TO_PUBLIC_KEY, &public_id),
        )?;
        let public = half(
            "PublicKey",
            Tag::PUBLIC_KEY_TEMPLATE_ATTRIBUTE,
            link(LINK_TO_PRIVATE_KEY, &private_id),
        )?;
        let shared = |it: &CreateObjectRequest| {
            (
                it.algorithm,
                it.length,
                [
                    it.activation_date,
                    it.process_start_date,
                    it.protect_stop_date,
                    it.deactivation_date,
                ],
            )
        };
        if shared(&private) != shared(&public) {
            return Err(InvalidField.because("both keys of a pair have one algorithm, one length and the same dates: put them into the Common Template-Attribute"));
        }
        if public.sensitive || public.not_extractable {
            return Err(InvalidField.because("a public key can always be fetched: put Sensitive and Extractable into the Private Key Template-Attribute"));
        }
        let request = CreateObjectRequest {
            usage_mask: private.usage_mask.or(Some(USAGE_SIGN)),
            public_object_id: Some(public_id.clone()),
            public_usage_mask: public.usage_mask.or(Some(USAGE_VERIFY)),
            public_attributes: public.attributes,
            ..private
        };
        self.store(&private_id, request).await?;
        Ok(vec![
            Item(Tag::PRIVATE_KEY_UNIQUE_IDENTIFIER, Value::Text(private_id)),
            Item(Tag::PUBLIC_KEY_UNIQUE_IDENTIFIER, Value::Text(public_id)),
        ])
    }

    pub(crate) async fn register(&mut self, payload: Fields<'_>) -> Payload {
        let id = new_id();
        self.store(&id, registration(payload, template(payload, Tag::TEMPLATE_ATTRIBUTE)?)?)
            .await?;
        Ok(vec![id_item(id)])
    }

    pub(crate) async fn get(&self, payload: Fields<'_>) -> Payload {
        payload.refuse(Tag::KEY_WRAPPING_SPECIFICATION, FeatureNotSupported)?;
        payload.refuse(Tag::KEY_COMPRESSION_TYPE, KeyCompressionTypeNotSupported)?;
        let (id, format) = (self.object_id(payload)?, payload.get(Tag::KEY_FORMAT_TYPE)?);
        let request =
            OpenObjectRequest { key_id: self.key_id(), object_id: id.clone(), digest_only: false };
        let mut opened = self.call(request).await?;
        format.map_or(Ok(()), |format| convert(&mut opened, format))?;
        Ok(managed_object(&id, opened))
    }

    async fn enter(&self, payload: Fields<'_>, state: &str, attributes: &[Attribute]) -> Payload {
        let id = self.object_id(payload)?;
        let request = UpdateObjectRequest {
            key_id: self.key_id(),
            object_id: id.clone(),
            state: Some(state.to_owned()),
            attributes: attributes.iter().map(Attribute::stored).collect(),
            ..Default::default()
        };
        self.call::<UpdateObjectResponse>(request).await?;
        Ok(vec![id_item(id)])
    }

    pub(crate) async fn activate(&self, payload: Fields<'_>) -> Payload {
        self.enter(payload, "Active", &[]).await
    }

    pub(crate) async fn revoke(&self, payload: Fields<'_>) -> Payload {
        let reason: Fields<'_> = payload.need(Tag::REVOCATION_REASON)?;
        let is_compromised = COMPROMISES.contains(&reason.need(Tag::REVOCATION_REASON_CODE)?);
        let mut attributes =
            vec![Attribute::new("Revocation Reason", Value::Structure(reason.0.to_vec()))];
        if let Some(date @ Value::Date(_)) =
            payload.get::<&Value>(Tag::COMPROMISE_OCCURRENCE_DATE)?.filter(|_| is_compromised)
        {
            attributes.push(Attribute::new("Compromise Occurrence Date", date.clone()));
        }
        self.enter(payload, if is_compromised { "Compromised" } else { "Deactivated" }, &attributes)
            .await
    }

    pub(crate) async fn destroy(&self, payload: Fields<'_>) -> Payload {
        let id = self.object_id(payload)?;
        self.call::<DestroyObjectResponse>(DestroyObjectRequest {
            key_id: self.key_id(),
            object_id: id.clone(),
        })
        .await?;
        Ok(vec![id_item(id)])
    }
}
