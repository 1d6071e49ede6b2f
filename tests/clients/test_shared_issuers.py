"""A new trust policy for an issuer that serves everybody must say whose tokens it admits."""

import pytest
from issuer import AUDIENCE, Issuer
from parity.access import Caller, name_of, new_name
from parity.table import Evidence
from support import ACCOUNT, Regions
from web_identity_support import web_trust


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.mark.parametrize(
    ("name", "subjects"),
    [("token.actions.githubusercontent.com", "repo:shop/*"), ("gitlab.com", "project_path:shop/*")],
)
def test_a_trust_policy_must_limit_the_subject(regions, tmp_path, name, subjects):
    # With a pasted key set, no node calls the issuer.
    with Issuer(tmp_path) as issuer:
        (tmp_path / "keys").write_text(issuer.jwks())
    create = ["oidc-provider", "create", f"https://{name}", "--client-id", AUDIENCE]
    regions.keyward(*create, "--keys-file", tmp_path / "keys")
    dev = Caller("aws", regions, Evidence("issuers", "aws", shown=set()))
    provider, audience = f"arn:aws:iam::{ACCOUNT}:oidc-provider/{name}", {f"{name}:aud": AUDIENCE}
    role = name_of(dev.role(web_trust(provider, StringEquals=audience, StringLike={f"{name}:sub": subjects})))

    for more in [{}, {"StringLike": {f"{name}:sub": "*"}}]:
        document = web_trust(provider, StringEquals=audience, **more)
        for action, request in [
            ("CreateRole", {"RoleName": new_name(), "AssumeRolePolicyDocument": document}),
            ("UpdateAssumeRolePolicy", {"RoleName": role, "PolicyDocument": document}),
        ]:
            assert f"{name}:sub" in dev.fails("MalformedPolicyDocument", action, **request).message
    assert subjects in str(dev.GetRole(RoleName=role))
