"""IAM's actions on OpenID Connect providers."""

import hashlib
import json
import ssl

import pytest
from issuer import Issuer
from support import ACCOUNT, REGION

from . import each, shows
from .access import allow, deny, iam_tags, new_name
from .client import is_near

PREFIX = f"arn:aws:iam::{ACCOUNT}:oidc-provider/"
THUMBPRINTS = ["F" * 40, "0123456789abcdef" * 2 + "00000000"]
PRIVATE_KEY = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n"
# The names that the clients of the two protocols give this error.
INVALID_INPUT = {"aws": "Tag", "grpc": "KMSInvalidState"}


@pytest.fixture(scope="module")
def issuer(module_directory):
    with Issuer(module_directory("issuer")) as issuer:
        yield issuer


def new_url():
    return f"https://issuer.example:6443/id/{new_name()}"


def create(kms, **request):
    """Creates a provider, and returns the parameter that names it."""
    created = kms.CreateOpenIDConnectProvider(**{"Url": new_url(), **request})
    return {"OpenIDConnectProviderArn": created["OpenIDConnectProviderArn"]}


def listed(kms):
    return [one["Arn"] for one in kms.ListOpenIDConnectProviders()["OpenIDConnectProviderList"]]


def invalid(kms, action, **request):
    """Asserts that a call gets IAM's InvalidInput, and returns the message."""
    return kms.fails(INVALID_INPUT[kms._protocol], action, **request).message


@shows(*(f"{verb}OpenIDConnectProvider" for verb in ["Create", "Get", "Delete"]), "ListOpenIDConnectProviders")
def test_life_cycle(kms, regions, issuer):
    url, tags = new_url(), iam_tags(a="1")
    arn = PREFIX + url.removeprefix("https://")
    name = {"OpenIDConnectProviderArn": arn}
    created = kms.CreateOpenIDConnectProvider(Url=url, ClientIDList=["a", "<&>"], ThumbprintList=THUMBPRINTS, Tags=tags)
    assert created == name | {"Tags": tags}
    shown = kms.GetOpenIDConnectProvider(**name)
    assert is_near(shown.pop("CreateDate"), regions.time_in())
    assert shown == {"Url": url[8:], "ClientIDList": ["<&>", "a"], "ThumbprintList": THUMBPRINTS, "Tags": tags}
    assert url in kms.fails("AlreadyExists", "CreateOpenIDConnectProvider", Url=url).message
    # Tokens name their issuer exactly.
    others = [
        create(kms, Url=url + "/", KeySet=issuer.jwks()),
        create(kms, Url=url + "/a", CaCertificates=issuer.ca_pem),
    ]
    assert {arn, arn + "/", arn + "/a"} <= set(listed(kms))
    for one in [name, *others]:
        kms.DeleteOpenIDConnectProvider(**one)
    assert arn not in listed(kms)
    for action in ["GetOpenIDConnectProvider", "DeleteOpenIDConnectProvider"]:
        assert arn in kms.fails("NotFound", action, **name).message
    assert kms.GetOpenIDConnectProvider(**create(kms, Url=url))["ClientIDList"] == []


@shows("AddClientIDToOpenIDConnectProvider", "RemoveClientIDFromOpenIDConnectProvider")
def test_client_ids(kms):
    ids = [f"{number:03}".ljust(255, "x") for number in range(101)]
    tags = iam_tags(**{f"t{number}": "" for number in range(50)})
    kms.fails("LimitExceeded", "CreateOpenIDConnectProvider", Url=new_url(), ClientIDList=ids)
    name = create(kms, ClientIDList=ids[:100], ThumbprintList=["0" * 40] * 5, Tags=tags)
    kms.fails("LimitExceeded", "AddClientIDToOpenIDConnectProvider", ClientID=ids[100], **name)
    for _ in range(2):
        kms.RemoveClientIDFromOpenIDConnectProvider(ClientID=ids[0], **name)
        kms.AddClientIDToOpenIDConnectProvider(ClientID=ids[100], **name)
    assert kms.GetOpenIDConnectProvider(**name)["ClientIDList"] == ids[1:]
    invalid(kms, "AddClientIDToOpenIDConnectProvider", ClientID="a\n", **name)
    invalid(kms, "CreateOpenIDConnectProvider", Url=new_url(), ClientIDList=["a\n"])


@shows("UpdateOpenIDConnectProviderThumbprint")
def test_thumbprints(kms):
    name = create(kms, ThumbprintList=["1" * 40])
    for thumbprints in [THUMBPRINTS, []]:
        kms.UpdateOpenIDConnectProviderThumbprint(ThumbprintList=thumbprints, **name)
        assert kms.GetOpenIDConnectProvider(**name)["ThumbprintList"] == thumbprints
    for wrong in [["0" * 40] * 6, ["g" * 40]]:
        invalid(kms, "UpdateOpenIDConnectProviderThumbprint", ThumbprintList=wrong, **name)
        invalid(kms, "CreateOpenIDConnectProvider", ThumbprintList=wrong, Url=new_url())


@shows("TagOpenIDConnectProvider", "UntagOpenIDConnectProvider", "ListOpenIDConnectProviderTags")
def test_tags(kms):
    name = create(kms, Tags=iam_tags(c="0", b="2"))
    kms.TagOpenIDConnectProvider(Tags=iam_tags(c="3", a="1"), **name)
    kms.UntagOpenIDConnectProvider(TagKeys=["b"], **name)
    first = kms.ListOpenIDConnectProviderTags(MaxItems=1, **name)
    rest = kms.ListOpenIDConnectProviderTags(Marker=first["Marker"], **name)
    assert (first["Tags"], rest["Tags"], rest["IsTruncated"]) == (iam_tags(a="1"), iam_tags(c="3"), False)


@shows("GetOpenIDConnectProviderKeys", "UpdateOpenIDConnectProviderKeys")
def test_own_ca_or_key_set(kms, issuer):
    name = create(kms)
    updated = kms.UpdateOpenIDConnectProviderKeys(CaCertificates=f"A remark\r\n{issuer.ca_pem}", **name)
    [certificate] = updated["CaCertificateList"]
    assert certificate["Sha256"] == hashlib.sha256(ssl.PEM_cert_to_DER_cert(issuer.ca_pem)).hexdigest()
    assert kms.GetOpenIDConnectProviderKeys(**name) == updated | {"CaCertificates": issuer.ca_pem, "HomeRegion": REGION}

    [key] = json.loads(issuer.jwks())["keys"]
    assert kms.UpdateOpenIDConnectProviderKeys(KeySet=issuer.jwks(), **name) == {"KeyIdList": [key["kid"]]}
    shown = kms.GetOpenIDConnectProviderKeys(**name)
    assert json.loads(shown["KeySet"])["keys"][0]["n"] == key["n"] and "CaCertificates" not in shown

    lines = issuer.ca_pem.splitlines(keepends=True)
    for wrong in [
        {"CaCertificates": issuer.ca_pem, "KeySet": issuer.jwks()},
        {"CaCertificates": issuer.ca_pem + PRIVATE_KEY},
        {"CaCertificates": "".join(lines[:-1])},
        {"CaCertificates": "".join(lines[:2] + lines[3:])},
        {"CaCertificates": "c2VjcmV0"},
        {"KeySet": json.dumps({"keys": [key | {"d": "c2VjcmV0"}]})},
        {"KeySet": '{"keys": []}'},
        {"KeySet": PRIVATE_KEY},
    ]:
        assert "c2VjcmV0" not in invalid(kms, "UpdateOpenIDConnectProviderKeys", **wrong, **name)
        invalid(kms, "CreateOpenIDConnectProvider", Url=new_url(), **wrong)
    many = issuer.ca_pem * (16 * 1024 // len(issuer.ca_pem) + 1)
    kms.fails("LimitExceeded", "UpdateOpenIDConnectProviderKeys", CaCertificates=many, **name)
    assert kms.GetOpenIDConnectProviderKeys(**name) == shown

    kms.UpdateOpenIDConnectProviderKeys(**name)
    assert kms.GetOpenIDConnectProviderKeys(**name) == {"HomeRegion": REGION}


def test_invalid_urls(kms):
    hosts = ["", "/a", "a.example?b=secret", "a.example#secret", "a:secret@a.example", "*.example", "a b", "ä.example"]
    for url in ["http://a.example", "a.example", *(f"https://{host}" for host in hosts)]:
        assert "secret" not in kms.fails("Validation", "CreateOpenIDConnectProvider", Url=url).message


def test_only_the_own_account_s_providers_are_found(kms):
    [arn] = create(kms).values()
    kms.fails("NotFound", "GetOpenIDConnectProvider", OpenIDConnectProviderArn=arn.replace(ACCOUNT, "999999999999"))


@each("parameter", ["CaCertificates", "KeySet"])
def test_choosing_the_keys_needs_its_own_permission(kms, issuer, parameter):
    files = {parameter: issuer.jwks() if parameter == "KeySet" else issuer.ca_pem}
    user, name = kms.user(allow("iam:CreateOpenIDConnectProvider"), allow("keyward:*")), create(kms)
    assert user.can("CreateOpenIDConnectProvider", Url=new_url())
    assert "iam:UpdateOpenIDConnectProviderKeys" in user.denied("CreateOpenIDConnectProvider", Url=new_url(), **files)
    user.denied("UpdateOpenIDConnectProviderKeys", **name, **files)
    kms.set_policy(user.arn, allow("iam:*", PREFIX + "issuer.example:6443/*"), deny("iam:*", *name.values()))
    assert user.can("UpdateOpenIDConnectProviderKeys", **create(user, **files), **files)
    user.denied("UpdateOpenIDConnectProviderKeys", **name, **files)
    user.denied("CreateOpenIDConnectProvider", Url="https://other.example", **files)
