"""`keyward oidc-provider`, and what guards and replicates providers."""

import hashlib
import itertools
import json

import pytest
from botocore.exceptions import ClientError
from issuer import Issuer
from support import OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person, column, policy, statement

NUMBERS = itertools.count()
PRIVATE_KEY = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----\n"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def issuer(regions):
    """Its files are `ca.crt` and `keys.json`."""
    with Issuer(regions.data) as issuer:
        (regions.data / "ca.crt").write_text(issuer.ca_pem)
        (regions.data / "keys.json").write_text(issuer.jwks())
        yield issuer


@pytest.fixture
def dev(regions, issuer):
    return Person(regions, regions.env[REGION])


@pytest.fixture
def url():
    return f"https://issuer.example:6443/id/{next(NUMBERS)}"


def urls(person):
    return column(person("oidc-provider list")["OpenIDConnectProviderList"], "Url")


def test_commands(dev, issuer, url):
    arn = dev(f"oidc-provider create {url} --client-id a --client-id b --ca-file ca.crt --tag a=1")["Arn"]
    assert arn == f"{IAM}:oidc-provider/{url.removeprefix('https://')}" and url in urls(dev)
    shown = dev(f"oidc-provider show {arn}")
    assert (shown["Url"], shown["KeySource"], shown["CaCertificates"]) == (url, "fetched, own CA", issuer.ca_pem)
    table = dev.run(f"oidc-provider show {url}").stdout
    assert "a=1" in table and shown["CaCertificateList"][0]["Sha256"] in table and "BEGIN" not in table
    assert "Omit" in dev.fails(f"oidc-provider create {url}/.well-known/openid-configuration --client-id a")

    # As openssl prints it.
    thumbprint = ":".join(["aa"] * 20)
    for change in ["--add-client-id c", "--remove-client-id a", f"--thumbprint {thumbprint}", "--keys-file keys.json"]:
        dev(f"oidc-provider update {url} {change}")
    dev(f"oidc-provider tag {url} b=2")
    dev(f"oidc-provider untag {url} a")
    shown = dev(f"oidc-provider show {url}")
    assert (shown["ClientIDList"], shown["ThumbprintList"]) == (["b", "c"], ["a" * 40])
    assert (shown["KeySource"], shown["Tags"]) == ("pasted", [{"Key": "b", "Value": "2"}])
    assert shown["KeyIdList"] == column(json.loads(issuer.jwks())["keys"], "kid")

    for change in ["--clear-keys", "--clear-thumbprints"]:
        dev(f"oidc-provider update {url} {change}")
    shown = dev(f"oidc-provider show {url}")
    assert (shown["KeySource"], shown["ThumbprintList"]) == ("fetched", [])
    for wrong in ["", "--clear-keys --add-client-id a"]:
        dev.fails(f"oidc-provider update {url} {wrong}", status=USAGE)
    dev(f"oidc-provider delete {url}")
    assert "keyward oidc-provider list" in dev.fails(f"oidc-provider show {url}")


def test_a_wrong_file_creates_nothing_and_a_private_key_is_never_sent(dev, issuer, url):
    [key] = json.loads(issuer.jwks())["keys"]
    create = f"oidc-provider create {url} --client-id a"
    for option, text in [
        ("--keys-file", json.dumps({"keys": [key | {"d": "c2VjcmV0"}]})),
        ("--keys-file", issuer.ca_pem),
        ("--keys-file", " " * (128 * 1024 + 1)),
        ("--ca-file", PRIVATE_KEY),
        ("--ca-file", issuer.jwks()),
    ]:
        (dev.regions.data / "wrong").write_text(text)
        error = dev.fails(f"{create} {option} wrong", status=FAILED)
        assert "wrong" in error and "c2VjcmV0" not in error
    assert url not in urls(dev)
    dev(f"{create} --ca-file -", stdin=PRIVATE_KEY + issuer.ca_pem)
    assert dev(f"oidc-provider show {url}")["CaCertificates"] == issuer.ca_pem
    (dev.regions.data / "wide.json").write_text(issuer.jwks(), encoding="utf-16")
    dev(f"oidc-provider update {url} --keys-file wide.json")
    assert dev(f"oidc-provider show {url}")["KeyIdList"] == [key["kid"]]


def test_records_name_the_keys_but_no_secret(dev, issuer, url):
    arn = dev(f"oidc-provider create {url} --client-id audience --keys-file keys.json")["Arn"]
    [record] = dev.records("CreateOpenIDConnectProvider", f'"{url}"')
    digest = hashlib.sha256(issuer.jwks().encode()).hexdigest()
    expected = {"url": url, "clientIDList": ["audience"], "keySet": f"SHA-256 {digest}"}
    assert record["requestParameters"].items() >= expected.items()
    assert json.loads(issuer.jwks())["keys"][0]["kid"] in json.dumps(record)
    iam = dev.aws("iam", dev(f"access-key create {dev.new_user().arn}"))
    with pytest.raises(ClientError) as failure:
        iam.create_open_id_connect_provider(Url="https://a:password@a.example", ClientIDList=["marker"])
    [record] = dev.records("CreateOpenIDConnectProvider", "marker")
    assert "password" not in f"{record} {failure.value}"
    dev(f"oidc-provider update {url} --ca-file ca.crt")
    [record] = dev.records("UpdateOpenIDConnectProviderKeys", f'"{arn}"')
    assert record["requestParameters"]["caCertificates"].endswith(hashlib.sha256(issuer.ca_pem.encode()).hexdigest())


def test_a_linked_region_has_the_provider_but_cannot_change_it(regions, dev, url):
    other = Person(regions, regions.env[OTHER_REGION])
    dev(f"oidc-provider create {url} --client-id a --keys-file keys.json")
    wait_until(lambda: url in urls(other))
    assert other(f"oidc-provider show {url}") == dev(f"oidc-provider show {url}")
    for command in [f"update {url} --clear-keys", f"update {url} --add-client-id b", f"delete {url}"]:
        assert f"belongs to Region {REGION}" in other.fails(f"oidc-provider {command}")
    dev(f"oidc-provider delete {url}")
    wait_until(lambda: url not in urls(other))

    # Each Region can have a provider of this URL for its own roles.
    other(f"oidc-provider create {url} --client-id theirs")
    wait_until(lambda: url in urls(dev))
    dev(f"oidc-provider create {url} --client-id ours")
    assert urls(dev).count(url) == 1
    assert [one(f"oidc-provider show {url}")["ClientIDList"] for one in [dev, other]] == [["ours"], ["theirs"]]


def test_break_glass_lists_its_changes_of_a_provider(dev, url):
    dev("break-glass seal --shares 2 --threshold 2 --out seal")
    iam = dev.aws("iam", dev("break-glass open seal/share-1 seal/share-2 --reason test"))
    arn = iam.create_open_id_connect_provider(Url=url)["OpenIDConnectProviderArn"]
    iam.add_client_id_to_open_id_connect_provider(OpenIDConnectProviderArn=arn, ClientID="a")
    listed = json.dumps(dev("break-glass close"))
    assert listed.count(arn) == 2 and "clientID=a" in listed


@pytest.fixture(scope="module")
def guardians(regions):
    """An administrator who is no operator, and a second operator."""
    dev = Person(regions, regions.env[REGION])
    administrator = dev.new_user()
    dev(f"policy attach IAMFullAccess {administrator.user}")
    dev(f"principal create {IAM}:user/second --kind operator --out second")
    return administrator, dev.person("second")


@pytest.mark.parametrize("rule", ["Access", "UpdateAssumeRolePolicy", "UpdateOpenIDConnectProviderKeys"])
def test_the_two_person_rule_guards_what_a_provider_accepts(dev, issuer, guardians, url, rule):
    administrator, second = guardians
    administrator(f"oidc-provider create {url} --client-id a")
    dev(f"approval require --allow-gaps {rule}")
    try:
        changes = [f"create {url}/b --client-id a --keys-file keys.json", f"update {url} --ca-file ca.crt"]
        if rule != "UpdateOpenIDConnectProviderKeys":
            changes += [f"create {url}/c --client-id a", f"update {url} --add-client-id b"]
            changes += [f"update {url} --thumbprint {'0' * 40}"]
        for change in changes:
            administrator.asks(f"oidc-provider {change}")
        update = f"oidc-provider update {url} --keys-file -"
        second("approval approve", administrator.asks(update, stdin=issuer.jwks()))
        [key] = json.loads(issuer.jwks())["keys"]
        administrator.asks(update, stdin=json.dumps({"keys": [key | {"kid": "other"}]}))
        administrator(update, stdin=issuer.jwks())
        assert dev(f"oidc-provider show {url}")["KeyIdList"] == [key["kid"]]
    finally:
        second("approval approve", dev.asks("approval off"))
        dev("approval off")
        for waiting in dev("approval list")["Approvals"]:
            second.run("approval deny", waiting["ApprovalId"], status=None)


def test_a_url_with_an_at_sign_is_answered_and_recorded(dev, issuer, url):
    url += "/@prod"
    arn = dev(f"oidc-provider create {url} --client-id a --keys-file keys.json")["Arn"]
    assert arn == f"{IAM}:oidc-provider/{url.removeprefix('https://')}"
    [record] = dev.records("CreateOpenIDConnectProvider", arn)
    assert record["requestParameters"]["url"] == url and "errorCode" not in record


def test_policies_see_a_url_with_an_at_sign(dev):
    user = dev.new_user()
    denial = statement("iam:*", Effect="Deny", Resource=f"{IAM}:oidc-provider/denied.example/*")
    iam = dev.aws("iam", dev(f"access-key create {user.arn}"))
    dev(f"policy attach IAMFullAccess {user.user}")
    iam.put_user_policy(UserName=user.name, PolicyName="denial", PolicyDocument=policy(denial))
    with pytest.raises(ClientError) as failure:
        iam.create_open_id_connect_provider(Url="https://denied.example/tenants/@prod")
    assert failure.value.response["Error"]["Code"] == "AccessDenied"
    assert "https://denied.example/tenants/@prod" not in urls(dev)


def test_an_approval_covers_one_url_with_an_at_sign(dev, guardians, url):
    administrator, second = guardians
    test, prod = (f"oidc-provider create {url}/@{tenant} --client-id a" for tenant in ["test", "prod"])
    iam = dev.aws("iam", dev(f"access-key create {administrator.arn}"))
    dev("approval require --allow-gaps Access")
    try:
        approval = administrator.asks(test)
        second("approval approve", approval)
        assert administrator.asks(prod) != approval
        with pytest.raises(ClientError) as failure:
            iam.create_open_id_connect_provider(Url="https://a:pass/word@a.example")
        assert failure.value.response["Error"]["Code"] == "ValidationError"
        listed = second("approval list")["Approvals"]
        shown = [one["Parameters"]["url"] for one in listed if one["Status"] != "Void"]
        assert sorted(shown) == [f"{url}/@prod", f"{url}/@test"]
        administrator(test)
        assert f"{url}/@test" in urls(dev) and f"{url}/@prod" not in urls(dev)
    finally:
        second("approval approve", dev.asks("approval off"))
        dev("approval off")
