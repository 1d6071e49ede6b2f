//! Tests of the parsers, and of verifying.

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, KeyPair, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyward_model::Timestamp;
use serde_json::{Value, json};

use crate::fuzz::{Replay, fuzz_with};
use crate::mint::{self, Signer};
use crate::*;

const SECONDS: i64 = 1_800_000_000;
const NOW: Timestamp = Timestamp(SECONDS * 1000);
const TAGS: &str = "https://aws.amazon.com/tags";
const SOURCE_IDENTITY: &str = "https://aws.amazon.com/source_identity";
const ROLES: &str = "https://aws.amazon.com/roles";

fn issuer() -> Issuer {
    Issuer::parse("https://issuer.example:8443/Tenant").unwrap()
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// Returns `object` with the members of `changes`. Null removes one.
fn with(mut object: Value, changes: &Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

fn payload(changes: &Value) -> Value {
    with(mint::claims(&issuer(), "pod", "app", NOW), changes)
}

fn set(keys: &[Value]) -> Result<KeySet, DocumentError> {
    KeySet::parse(json!({"keys": keys}).to_string().as_bytes())
}

fn verify(text: &str, keys: &KeySet) -> Result<Claims, TokenError> {
    Token::parse(text)?.verify(keys, ["other", "app"], NOW)
}

/// Signs and verifies the usual claims with these changes.
fn check(changes: Value) -> Result<Claims, TokenError> {
    let signer = Signer::new(0, "a");
    verify(&signer.sign(&payload(&changes)), &mint::key_set(&[&signer]))
}

fn bad_claim(changes: Value) -> &'static str {
    match check(changes.clone()) {
        Err(TokenError::BadClaim { name, .. }) => name,
        other => panic!("{changes}: {other:?}"),
    }
}

/// Returns a public key with the id `a`, and a token that it signed.
fn signed_with(algorithm: &str) -> (Value, String) {
    let header = json!({"alg": algorithm, "kid": "a"});
    let message = [header, payload(&json!({}))].map(|it| encode(it.to_string())).join(".");
    let rsa = |padding| {
        let (key, mut signature) = (RsaKeyPair::from_der(mint::KEYS[0]).unwrap(), vec![0; 256]);
        key.sign(padding, &SystemRandom::new(), message.as_bytes(), &mut signature).unwrap();
        (Signer::new(0, "a").jwk(), encode(signature))
    };
    let ec = |curve: &str, ecdsa| {
        let key = EcdsaKeyPair::generate(ecdsa).unwrap();
        let point = &key.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let jwk = json!({"kty": "EC", "kid": "a", "crv": curve, "x": encode(x), "y": encode(y)});
        (jwk, encode(key.sign(&SystemRandom::new(), message.as_bytes()).unwrap()))
    };
    let (jwk, signature) = match algorithm {
        "RS256" => rsa(&signature::RSA_PKCS1_SHA256),
        "RS384" => rsa(&signature::RSA_PKCS1_SHA384),
        "RS512" => rsa(&signature::RSA_PKCS1_SHA512),
        "ES256" => ec("P-256", &signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => ec("P-384", &signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        _ => ec("P-521", &signature::ECDSA_P521_SHA512_FIXED_SIGNING),
    };
    (jwk, format!("{message}.{signature}"))
}

#[test]
fn issuers_are_kept_as_written() {
    let names = ["a.example", "a.example/", "A.example", "a.example:443", "[::1]:6443/id/AB_c"];
    for name in names {
        let issuer = Issuer::from_name(name).unwrap();
        assert_eq!((issuer.name(), issuer.url()), (name, format!("https://{name}").as_str()));
        assert_eq!(names.iter().filter(|it| Issuer::from_name(it).unwrap() == issuer).count(), 1);
    }
    for name in ["a.example/b", "a.example/b/"] {
        let url = Issuer::from_name(name).unwrap().discovery_url();
        assert_eq!(url.as_str(), "https://a.example/b/.well-known/openid-configuration");
    }
    let longest = format!("https://a.example/{}", "a".repeat(237));
    assert_eq!(Issuer::parse(&longest).unwrap().url().len(), 255);
    assert_eq!(Issuer::parse(&format!("{longest}a")), Err(UrlError::TooLong(255)));
}

#[test]
fn bad_issuers_are_refused() {
    for url in ["", "a.example", "http://a.example", "HTTPS://a.example", " https://a.example"] {
        assert_eq!(Issuer::parse(url), Err(UrlError::Scheme), "{url}");
    }
    let cases: [(UrlError, &[&str]); 7] = [
        (UrlError::Host, &["", "/a", ":1", "a..b", "é.example", "*.example", "a\\b", "a b", "a\n"]),
        (UrlError::Host, &["127.1", "2130706433", "0x7f000001", "010.0.0.1", "[::1", "[a%1]"]),
        (UrlError::Port, &["a:", "a:0", "a:0443", "a:+1", "a:65536", "a:1:2", "[::1]1"]),
        (UrlError::User, &["user@a", "a:1@b/c"]),
        (UrlError::Query, &["a?b", "a/?"]),
        (UrlError::Fragment, &["a#b", "a/#"]),
        (UrlError::DotSegment, &["a/..", "a/./b"]),
    ];
    for (error, names) in cases {
        for name in names {
            assert_eq!(Issuer::from_name(name), Err(error), "{name}");
        }
    }
    for name in ["a/*", "a/${b}", "a/b c", "a/\r\n", "a/é", "a/\\", "a/\""] {
        assert!(matches!(Issuer::from_name(name), Err(UrlError::Character(_))), "{name}");
    }
}

#[test]
fn a_url_gives_the_parts_of_a_request() {
    let parse = |text| HttpsUrl::parse(text).unwrap();
    let url = parse("https://[::1]:6443/a@b?c=d");
    assert_eq!((url.host(), url.port(), url.authority()), ("::1", 6443, "[::1]:6443"));
    assert_eq!(url.path_and_query(), "/a@b?c=d");
    let url = parse("https://a.example?b");
    assert_eq!((url.host(), url.port(), &*url.path_and_query()), ("a.example", 443, "/?b"));
    let long = format!("https://a/{}", "a".repeat(2048));
    assert_eq!(HttpsUrl::parse(&long), Err(UrlError::TooLong(2048)));
}

#[test]
fn a_discovery_document_names_its_issuer_and_an_https_url() {
    let good: Value = serde_json::from_str(&mint::discovery(&issuer())).unwrap();
    let parse = |it| Discovery::parse(with(good.clone(), &it).to_string().as_bytes(), &issuer());
    let elsewhere = "https://keys.example/certs?p=1";
    assert_eq!(parse(json!({"jwks_uri": elsewhere})).unwrap().jwks_uri.as_str(), elsewhere);
    let other = Issuer::parse(&format!("{}/", issuer())).unwrap();
    for (changes, error) in [
        (json!({"issuer": other.url()}), DocumentError::OtherIssuer(other.clone())),
        (json!({"issuer": null}), DocumentError::Missing("issuer")),
        (json!({"issuer": "\u{1b}"}), DocumentError::Url("issuer", UrlError::Scheme)),
        (json!({"jwks_uri": 1}), DocumentError::Missing("jwks_uri")),
        (json!({"jwks_uri": "http://a/"}), DocumentError::Url("jwks_uri", UrlError::Scheme)),
        (json!({"jwks_uri": "https://a@b/"}), DocumentError::Url("jwks_uri", UrlError::User)),
        (json!({"a": "a".repeat(65_536)}), DocumentError::TooLarge("discovery document", 65_536)),
    ] {
        assert_eq!(parse(changes), Err(error));
    }
}

#[test]
fn json_has_one_meaning_and_a_bounded_size() {
    let parse = |text: &str| json::object(text.as_bytes()).map(drop);
    assert_eq!(parse(r#"{"a":{"b":1,"\u0062":2}}"#), Err(JsonError::Duplicate));
    assert_eq!(parse("[]"), Err(JsonError::NotAnObject));
    assert_eq!(parse("{}\n {}"), Err(JsonError::Syntax { line: 2, column: 2 }));
    assert!(matches!(parse(&"[".repeat(100_000)), Err(JsonError::Syntax { .. })));
    let values = |count: usize| json!({"a": vec![0; count - 2]}).to_string();
    assert_eq!(parse(&values(json::MAX_VALUES)), Ok(()));
    assert_eq!(parse(&values(json::MAX_VALUES + 1)), Err(JsonError::TooManyValues));
}

#[test]
fn unusable_keys_are_skipped() {
    let (rsa, ec) = (Signer::new(0, "a").jwk(), signed_with("ES256").0);
    let modulus = |first: u8, bytes: usize| encode([vec![first], vec![0xff; bytes - 1]].concat());
    let of_rsa = [
        json!({"use": "enc"}),
        json!({"key_ops": ["encrypt"]}),
        json!({"kty": "OKP"}),
        json!({"alg": "PS256"}),
        json!({"alg": "ES256"}),
        json!({"n": modulus(0x7f, 256)}),
        json!({"n": modulus(1, 1025)}),
        json!({"n": encode([0xfe; 256])}),
        json!({"n": ""}),
        json!({"n": "!"}),
        json!({"e": "AQ"}),
        json!({"e": "AAE"}),
        json!({"e": "Ag"}),
        json!({"e": encode([1; 5])}),
        json!({"kid": "a\n"}),
        json!({"kid": "a".repeat(256)}),
    ];
    let of_ec = [
        json!({"crv": "secp256k1"}),
        json!({"alg": "ES384"}),
        json!({"x": encode([1; 33])}),
        json!({"x": "AQ", "y": "AQ"}),
    ];
    let unusable = of_rsa.iter().map(|it| with(rsa.clone(), it));
    let unusable = unusable.chain(of_ec.iter().map(|it| with(ec.clone(), it))).chain([json!(1)]);
    let good = Signer::new(1, "b");
    for key in unusable {
        assert_eq!(set(std::slice::from_ref(&key)), Err(DocumentError::NoKeys), "{key}");
        assert_eq!(set(&[key, good.jwk()]), Ok(mint::key_set(&[&good])));
    }
}

#[test]
fn a_key_set_with_a_secret_is_refused_and_not_quoted() {
    let public = Signer::new(0, "a").jwk();
    for name in ["d", "p", "q", "dp", "dq", "qi", "oth", "k", "priv"] {
        let secret = json!({"kty": "unknown", "use": "enc", name: "c2VjcmV0"});
        assert_eq!(set(&[public.clone(), secret]), Err(DocumentError::Secret), "{name}");
    }
    for text in [r#"{"d":"c2VjcmV0"}"#, r#"{"keys":"c2VjcmV0"}"#, r#""c2VjcmV0""#, "c2VjcmV0"] {
        let error = KeySet::parse(text.as_bytes()).unwrap_err();
        assert!(!format!("{error} {error:?}").contains("c2VjcmV0"), "{error}");
    }
}

#[test]
fn the_stored_form_has_only_what_verifying_needs() {
    let (rsa, ec) = (Signer::new(0, "b").jwk(), signed_with("ES512").0);
    let n = URL_SAFE_NO_PAD.decode(rsa["n"].as_str().unwrap()).unwrap();
    let padded = format!("{}=", encode([vec![0], n].concat()));
    let extras = json!({"n": padded, "x5c": ["certificate"], "use": "sig", "key_ops": ["verify"]});
    let keys = set(&[with(rsa.clone(), &extras), ec.clone(), rsa.clone()]).unwrap();
    assert_eq!(keys.key_ids().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(keys.to_json(), json!({"keys": [ec, rsa]}).to_string());
    assert_eq!(KeySet::parse(keys.to_json().as_bytes()), Ok(keys));
}

#[test]
fn key_sets_have_limits() {
    let rsa = Signer::new(0, "a").jwk();
    let many = |count: u8, changes: &dyn Fn(u8) -> Value| {
        let keys: Vec<_> = (0..count).map(|i| with(rsa.clone(), &changes(i))).collect();
        set(&keys).map(|keys| keys.len())
    };
    let named = |i: u8| json!({"kid": i.to_string()});
    assert_eq!(many(100, &named), Ok(100));
    assert_eq!(many(101, &named), Err(DocumentError::TooManyKeys));
    let large = |i: u8| json!({"kid": i.to_string(), "n": encode([0xff; 1024])});
    assert_eq!(many(100, &large), Err(DocumentError::TooManyKeys));
    let same_id = |i: u8| json!({"e": encode([3 + 2 * i])});
    assert_eq!(many(4, &same_id), Ok(4));
    assert_eq!(many(5, &same_id), Err(DocumentError::SharedKeyId));
    let huge = |_| json!({"x5c": ["a".repeat(KeySet::MAX_BYTES)]});
    assert_eq!(many(1, &huge), Err(DocumentError::TooLarge("key set", KeySet::MAX_BYTES)));
}

#[test]
fn each_algorithm_verifies_with_its_own_key_only() {
    let algorithms = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512"];
    let signed = algorithms.map(signed_with);
    for (algorithm, (_, token)) in algorithms.iter().zip(&signed) {
        for (of_key, (jwk, _)) in algorithms.iter().zip(&signed) {
            let result = |jwk| verify(token, &set(&[jwk]).unwrap()).map(drop);
            let expect = |fits| if fits { Ok(()) } else { Err(TokenError::KeyMismatch) };
            let both_rsa = algorithm.starts_with('R') && of_key.starts_with('R');
            assert_eq!(result(jwk.clone()), expect(both_rsa || algorithm == of_key));
            let pinned = with(jwk.clone(), &json!({"alg": of_key}));
            assert_eq!(result(pinned), expect(algorithm == of_key));
        }
    }
    for (jwk, token) in signed {
        let keys = set(&[jwk]).unwrap();
        let [header, body, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!() };
        let forged = encode(payload(&json!({"sub": "admin"})).to_string());
        let zeros = "A".repeat(signature.len());
        for parts in [[header, &forged, signature], [header, body, &zeros], [header, body, "AA"]] {
            assert_eq!(verify(&parts.join("."), &keys), Err(TokenError::Signature));
        }
    }
}

#[test]
fn the_key_id_selects_the_key() {
    let (a, b) = (Signer::new(0, "a"), Signer::new(1, "b"));
    let (one, both) = (mint::key_set(&[&a]), mint::key_set(&[&a, &b]));
    let claims = payload(&json!({}));
    assert!(verify(&a.sign(&claims), &both).is_ok() && verify(&b.sign(&claims), &both).is_ok());
    assert_eq!(verify(&b.sign(&claims), &one), Err(TokenError::UnknownKey));
    assert_eq!(verify(&Signer::new(1, "a").sign(&claims), &both), Err(TokenError::Signature));
    let namesakes = mint::key_set(&[&a, &Signer::new(1, "a")]);
    assert!((0..2).all(|key| verify(&Signer::new(key, "a").sign(&claims), &namesakes).is_ok()));
    let nameless = a.sign_text(r#"{"alg":"RS256"}"#, &claims.to_string());
    assert!(verify(&nameless, &one).is_ok());
    assert_eq!(verify(&nameless, &both), Err(TokenError::NoKeyId));
    assert!(one.knows(None) && one.knows(Some("a")) && !one.knows(Some("b")) && !both.knows(None));
}

#[test]
fn a_header_cannot_choose_its_key_or_weaken_the_check() {
    let (signer, stranger) = (Signer::new(0, "a"), Signer::new(1, "a"));
    let keys = mint::key_set(&[&signer]);
    let claims = payload(&json!({})).to_string();
    let result = |signer: &Signer, changes: Value| {
        let header = with(json!({"alg": "RS256", "kid": "a"}), &changes).to_string();
        verify(&signer.sign_text(&header, &claims), &keys).map(drop)
    };
    for alg in ["none", "None", "HS256", "PS256", "EdDSA", "rs256", ""] {
        assert_eq!(result(&signer, json!({"alg": alg})), Err(TokenError::Algorithm), "{alg}");
    }
    assert_eq!(result(&signer, json!({"alg": null})), Err(TokenError::Algorithm));
    assert_eq!(result(&signer, json!({"crit": ["b64"]})), Err(TokenError::Critical));
    for kid in [json!("a\0"), json!("a".repeat(256)), json!(1)] {
        let error = result(&signer, json!({"kid": kid}));
        assert!(matches!(error, Err(TokenError::BadClaim { name: "kid", .. })));
    }
    let own =
        json!({"jwk": stranger.jwk(), "jku": "https://a/", "x5u": "https://a/", "typ": "JWT"});
    assert_eq!(result(&stranger, own.clone()), Err(TokenError::Signature));
    assert_eq!(result(&signer, own), Ok(()));
}

#[test]
fn only_a_signed_token_in_compact_form_is_read() {
    let signer = Signer::new(0, "a");
    let (keys, claims) = (mint::key_set(&[&signer]), payload(&json!({})));
    let token = signer.sign(&claims);
    assert_eq!(token, Signer::new(0, "a").sign(&claims));
    assert_eq!(format!("{:?}", Token::parse(&token).unwrap()), "Token { .. }");
    assert!(verify(&format!(" {token}\r\n"), &keys).is_ok());
    assert!(verify(&format!("{token:20000}"), &keys).is_ok());
    assert_eq!(verify(&format!("{token:20001}"), &keys), Err(TokenError::TooLong));
    let message = token.rsplit_once('.').unwrap().0;
    for text in [
        String::new(),
        message.to_owned(),
        format!("{message}."),
        format!("{token}=="),
        format!("{token}.AA.AA"),
        format!("Bearer {token}"),
    ] {
        assert_eq!(verify(&text, &keys), Err(TokenError::Malformed), "{text}");
    }
    let twice = claims.to_string().replacen('{', r#"{"sub":"admin","#, 1);
    let error = verify(&signer.sign_text(r#"{"alg":"RS256"}"#, &twice), &keys);
    assert_eq!(error, Err(TokenError::Json("payload", JsonError::Duplicate)));
    let error = verify(&signer.sign_text(r#"{"alg":"none","alg":"RS256"}"#, "{}"), &keys);
    assert_eq!(error, Err(TokenError::Json("header", JsonError::Duplicate)));
}

#[test]
fn clocks_may_differ_by_five_minutes() {
    assert!(check(json!({"exp": SECONDS - 299})).is_ok());
    assert_eq!(check(json!({"exp": SECONDS - 300})), Err(TokenError::Expired { seconds: 300 }));
    for claim in ["iat", "nbf"] {
        assert!(check(json!({claim: SECONDS + 300})).is_ok());
        assert_eq!(check(json!({claim: SECONDS + 301})), Err(TokenError::Early { seconds: 301 }));
    }
    assert!(check(json!({"iat": SECONDS + 301, "nbf": 0})).is_err());
    let fraction = check(json!({"exp": SECONDS as f64 + 0.5})).unwrap();
    assert_eq!(fraction.expires, Timestamp(NOW.0 + 500));
    for claim in ["iat", "nbf", "exp"] {
        for value in [json!(-1), json!(NOW.0), json!(u64::MAX), json!(1e300), json!("1")] {
            assert_eq!(bad_claim(json!({claim: value})), claim);
        }
    }
}

#[test]
fn the_audience_is_the_authorized_party_or_the_only_one() {
    assert_eq!(check(json!({"aud": ["app"]})).unwrap().audience, "app");
    let claims = check(json!({"aud": ["x", "y"], "azp": "app"})).unwrap();
    assert_eq!(claims.audience, "app");
    assert_eq!(claims.original_audiences, ["x", "y"]);
    assert_eq!(check(json!({"aud": ["app", "x"]})), Err(TokenError::SeveralAudiences));
    for changes in [json!({"aud": "App"}), json!({"aud": "ap"}), json!({"azp": "x"})] {
        assert_eq!(check(changes), Err(TokenError::Audience));
    }
    let forged = Signer::new(1, "a").sign(&payload(&json!({"aud": "x"})));
    assert_eq!(
        verify(&forged, &mint::key_set(&[&Signer::new(0, "a")])),
        Err(TokenError::Signature)
    );
}

#[test]
fn claims_are_required_and_bounded() {
    for claim in ["iss", "sub", "aud", "iat", "exp"] {
        assert_eq!(check(json!({claim: null})), Err(TokenError::MissingClaim(claim)));
    }
    assert_eq!(check(json!({"aud": [], "azp": "app"})), Err(TokenError::MissingClaim("aud")));
    assert_eq!(check(json!({"iss": "http://a"})), Err(TokenError::Issuer(UrlError::Scheme)));
    for claim in ["sub", "aud", "azp", "amr"] {
        let texts = ["", "a\nb", "a\0", "\u{9b}", "a\u{202e}", "\u{2028}", &"é".repeat(128)];
        for value in texts.map(Value::from).into_iter().chain([json!(1), json!([1]), json!({})]) {
            if claim != "amr" || value != "" {
                assert_eq!(bad_claim(json!({claim: value})), claim);
            }
        }
    }
    assert_eq!(check(json!({"amr": ["", "pwd"]})).unwrap().methods, ["pwd"]);
    assert!(check(json!({"amr": ""})).unwrap().methods.is_empty());
    for claim in ["aud", "amr"] {
        assert!(check(json!({claim: vec!["a"; 100], "azp": "app"})).is_ok());
        assert_eq!(bad_claim(json!({claim: vec!["a"; 101], "azp": "app"})), claim);
    }
    let subject = "a".repeat(255);
    let claims = check(json!({"sub": subject, "amr": ["pwd", "mfa"], "jti": "1"})).unwrap();
    assert_eq!((claims.issuer, claims.subject), (issuer(), subject));
    assert_eq!(claims.methods, ["pwd", "mfa"]);
    // Nothing reads a token's id, so no form of it is a reason to refuse the token.
    for id in [json!(7), json!(""), json!("a".repeat(300))] {
        assert!(check(json!({"jti": id})).is_ok());
    }
}

#[test]
fn session_tags_are_read_in_both_forms() {
    let flat = |name: &str| format!("{TAGS}/{name}");
    let nested =
        json!({"principal_tags": {"Team": ["a b"], "cost": [""]}, "transitive_tag_keys": ["team"]});
    let claims = check(json!({TAGS: nested})).unwrap();
    assert_eq!(claims.tags, [("cost".into(), String::new()), ("Team".into(), "a b".into())]);
    assert_eq!(claims.transitive_tag_keys, ["Team"]);
    let flattened = json!({
        flat("principal_tags/Team"): "a b",
        flat("principal_tags/cost"): "",
        flat("transitive_tag_keys"): ["Team"],
    });
    assert_eq!(check(flattened), Ok(claims));

    let many = |count| (0..count).map(|i: u8| (i.to_string(), "a")).collect::<Value>();
    assert_eq!(check(json!({TAGS: {"principal_tags": many(50)}})).unwrap().tags.len(), 50);
    for tags in [
        many(51),
        json!(["a"]),
        json!({"a": ["1", "2"]}),
        json!({"a": []}),
        json!({"a": 1}),
        json!({"a": "1", "A": "2"}),
        json!({"": "1"}),
        json!({"AWS:a": "1"}),
        json!({"a*": "1"}),
        json!({"a": "1\n"}),
        json!({"a".repeat(129): "1"}),
        json!({"a": "1".repeat(257)}),
    ] {
        assert_eq!(bad_claim(json!({TAGS: {"principal_tags": tags}})), "session tags");
    }
    assert_eq!(bad_claim(json!({TAGS: "a"})), "session tags");
    assert_eq!(bad_claim(json!({TAGS: nested, flat("principal_tags/team"): "b"})), "session tags");
    assert_eq!(bad_claim(json!({flat("transitive_tag_keys"): ["a"]})), "transitive_tag_keys");
}

#[test]
fn a_token_can_name_a_source_identity_and_its_roles() {
    let claims = check(json!({SOURCE_IDENTITY: "ann@a.example"})).unwrap();
    assert_eq!(claims.source_identity.as_deref(), Some("ann@a.example"));
    for value in [json!("a"), json!("a".repeat(65)), json!("aws:a"), json!(["ann"])] {
        assert_eq!(bad_claim(json!({SOURCE_IDENTITY: value})), "source identity");
    }
    let allows = |roles: Value| check(json!({ROLES: roles})).unwrap().allows_role("arn:a");
    assert!(allows(json!(null)) && allows(json!("arn:a")) && allows(json!(["arn:b", "arn:a"])));
    assert!(!allows(json!([])) && !allows(json!("arn:A")) && !allows(json!("arn:*")));
    for value in [json!(1), json!(["a\n"]), json!("a".repeat(2049))] {
        assert_eq!(bad_claim(json!({ROLES: value})), "roles claim");
    }
}

#[test]
fn fuzz_urls() {
    let samples = ["https://a.example:1/b/./c/", "https://[::1]:65535/%41", "https://10.0.0.1?a=b"];
    fuzz_with(Replay::edits(30_000), &samples, |bytes| {
        let text = String::from_utf8_lossy(bytes);
        if let Ok(issuer) = Issuer::parse(&text) {
            let (found, url) = (issuer.discovery_url(), HttpsUrl::parse(&text).unwrap());
            assert!(found.port() == url.port() && found.host().eq_ignore_ascii_case(url.host()));
            assert_eq!(Issuer::from_name(issuer.name()), Ok(issuer));
        }
        let Ok(url) = HttpsUrl::parse(&text) else { return false };
        assert!(text.bytes().all(|b| b.is_ascii_graphic()) && url.authority().contains(url.host()));
        assert!(url.port() > 0 && url.path_and_query().starts_with('/'));
        true
    });
}

#[test]
fn fuzz_discovery_documents() {
    let issuer = issuer();
    fuzz_with(Replay::edits(20_000), &[mint::discovery(&issuer)], |bytes| {
        let Ok(document) = Discovery::parse(bytes, &issuer) else { return false };
        let plain: Value = serde_json::from_slice(bytes).unwrap();
        assert!(plain["issuer"] == issuer.url() && plain["jwks_uri"] == document.jwks_uri.as_str());
        true
    });
}

#[test]
fn fuzz_key_sets() {
    let rsa = with(Signer::new(0, "a").jwk(), &json!({"alg": "RS256", "key_ops": ["verify"]}));
    // The base point of P-256.
    let ec = json!({
        "kty": "EC", "crv": "P-256", "use": "sig",
        "x": "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY",
        "y": "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU",
    });
    assert_eq!(set(&[rsa.clone(), ec.clone()]).unwrap().len(), 2);
    let samples = [json!({"keys": [ec]}), json!({"keys": [rsa, ec]})];
    fuzz_with(Replay::edits(5_000), &samples.map(|it| it.to_string()), |bytes| {
        let Ok(keys) = KeySet::parse(bytes) else { return false };
        assert!(keys.key_ids().all(|id| keys.knows(Some(id))));
        assert_eq!(KeySet::parse(keys.to_json().as_bytes()), Ok(keys));
        true
    });
}

#[test]
fn fuzz_tokens() {
    let signer = Signer::new(0, "a");
    let (keys, token) = (mint::key_set(&[&signer]), signer.sign(&payload(&json!({}))));
    fuzz_with(Replay::edits(5_000), std::slice::from_ref(&token), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        assert_eq!(verify(&text, &keys).is_ok(), text.trim_ascii() == token);
        Token::parse(&text).is_ok()
    });
}

#[test]
fn fuzz_claims() {
    let tags = json!({"principal_tags": {"a": ["b"]}, "transitive_tag_keys": ["a"]});
    let samples = [
        json!({"aud": ["a", "b"], "azp": "app", "amr": ["pwd"], "nbf": 1.5, "jti": "1"}),
        json!({TAGS: tags, SOURCE_IDENTITY: "ann", ROLES: ["arn:a"]}),
    ];
    let header = encode(r#"{"alg":"RS256"}"#);
    fuzz_with(Replay::edits(20_000), &samples.map(|it| payload(&it).to_string()), |bytes| {
        let text = format!("{header}.{}.AA", encode(bytes));
        let Ok(token) = Token::parse(&text) else { return false };
        assert!(token.check_time(Timestamp(i64::MIN)).is_err());
        assert!(token.check_time(Timestamp(i64::MAX)).is_err());
        let claims = Claims::read(&json::object(bytes).unwrap()).unwrap();
        assert_eq!(serde_json::from_slice::<Value>(bytes).unwrap()["sub"], claims.subject);
        assert!(!format!("{}{}", claims.subject, claims.audience).contains(char::is_control));
        true
    });
}
