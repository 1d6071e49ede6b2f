"""Sessions, the sessions of services, and break-glass end with their source (docs/govern/policies.md)."""

import datetime
import hashlib
import itertools

import pytest
import stubs
from parity.access import DEV, Caller, allow, name_of, new_name, policy, root, trust
from parity.client import error_name
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, Regions, reserve_ports, run, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person, column

ACCOUNTS = (str(number) for number in itertools.count(500000000000))
VAULT = {"backup:vault": "a"}


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Caller("aws", regions, Evidence("derived_access", "aws", shown=set()))


@pytest.fixture(scope="module")
def operator(regions):
    return Person(regions, regions.env[REGION])


def error_of(client):
    return error_name(client.attempt("ListKeys"))


def works(client):
    error = error_of(client)
    assert error in [None, "UnrecognizedClient", "ExpiredToken"]
    return error is None


def error_of_joining(operator, token):
    name = new_name()
    with reserve_ports() as ports:
        address = f"127.0.0.1:{ports.getsockname()[1] + 1}"
        join = f"cluster join --config {name}/keyward.toml --data {name}/data --address {address} --listen {address}"
        return operator.fails(join, stdin=token)


def key_id(client):
    return client.credentials["AccessKeyId"]


def open_role(dev):
    return dev.role(trust(root()), allow("*"))


def chain(dev, first):
    """Returns three roles, and `first` with a session of each."""
    roles, clients = [open_role(dev) for _ in range(3)], [first]
    for role in roles:
        clients.append(clients[-1].assume(role))
    assert all(map(works, clients))
    return roles, clients


class TestChains:
    def test_deleting_a_role_in_the_middle(self, dev):
        roles, clients = chain(dev, dev.user(allow("*")))
        dev.DeleteRolePolicy(RoleName=name_of(roles[1]), PolicyName="inline")
        dev.DeleteRole(RoleName=name_of(roles[1]))
        dev.role(trust(root()), allow("*"), RoleName=name_of(roles[1]))
        assert list(map(works, clients)) == [True, True, False, False]

    def test_disabling_a_role_in_the_middle_for_a_moment(self, dev, regions):
        roles, clients = chain(dev, dev.user(allow("*")))
        for method in ["DisablePrincipal", "EnablePrincipal"]:
            stubs.as_operator(regions, method, Arn=roles[1])
            assert list(map(works, clients)) == [True, True, False, False]

    @pytest.mark.parametrize("deleted", [0, 2])
    def test_deleting_a_credential(self, dev, regions, deleted):
        _, clients = chain(dev, dev.user(allow("*")))
        stubs.as_operator(regions, "DeleteAccessKey", AccessKeyId=key_id(clients[deleted]))
        assert list(map(works, clients)) == [True] * deleted + [False] * (4 - deleted)

    @pytest.mark.parametrize("options", ["", "--local"])
    def test_enabling_an_access_key_does_not_revive_its_sessions(self, dev, operator, options):
        user = dev.with_credentials(operator(f"access-key create {dev.user(allow('*')).arn} {options}"))
        _, clients = chain(dev, user)
        operator(f"access-key disable {key_id(user)}")
        assert not any(map(works, clients))
        operator(f"access-key enable {key_id(user)}")
        assert list(map(works, clients)) == [True, False, False, False] and works(user.session())

    def test_the_list_shows_that_a_session_has_ended(self, dev, operator):
        _, clients = chain(dev, dev.user(allow("*")))
        operator(f"access-key disable {key_id(clients[1])}")
        listed = {one["AccessKeyId"]: one for one in operator("access-key list")["AccessKeys"]}
        rows = [listed[key_id(client)] for client in clients]
        assert column(rows, "Status") == ["Active", "Inactive", "Inactive", "Inactive"]
        assert ["revoked" in (row["EndReason"] or "") for row in rows] == [False, False, True, True]

    def test_revoking_the_certificate(self, dev, operator):
        name = new_name()
        [certificate] = operator(f"principal create {IAM}:user/{name} --kind user --out {name}")["Certificates"]
        dev.set_policy(f"{IAM}:user/{name}", allow("*"))
        holder = operator.person(name)
        _, clients = chain(dev, dev.with_credentials(holder("role assume", open_role(dev))))
        other = dev.with_certificate(holder.arn).session()
        holder("certificate renew --force")
        assert all(map(works, clients))
        operator("principal revoke", holder.arn, certificate["SerialNumber"])
        assert not any(map(works, clients)) and works(other)

    def test_removing_the_outside_authority(self, dev, operator, regions):
        user, name = operator.person(new_name()), new_name()
        operator(f"principal create {user.arn} --kind user --outside")
        dev.set_policy(user.arn, allow("*"))
        new_key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run(*new_key, "-subj", "/CN=ca", "-keyout", "outside.key", "-out", "outside.pem", cwd=regions.data)
        run(
            *new_key,
            "-subj",
            "/CN=user",
            "-keyout",
            f"{name}.key",
            "-out",
            f"{name}.pem",
            "-CA",
            "outside.pem",
            "-CAkey",
            "outside.key",
            "-addext",
            f"subjectAltName=URI:{user.arn}",
            "-addext",
            "basicConstraints=CA:FALSE",
            "-addext",
            "extendedKeyUsage=clientAuth",
            cwd=regions.data,
        )
        operator("authority add outside.pem")
        wait_until(lambda: operator.person(name).run("key list", status=None).returncode == 0)
        session = dev.with_credentials(operator.person(name)("role assume", open_role(dev)))
        assert works(session)
        operator("authority remove", operator("authority list")["Authorities"][-1]["Fingerprint"])
        assert not works(session)
        operator("authority add outside.pem")
        assert not works(session)

    def test_a_session_does_not_outlast_its_certificate(self, dev, operator, regions):
        user = dev.user(allow("*"))
        operator(f"principal renew {user.arn} --out {user.name} --days 1")
        files = {"KEYWARD_CERT": regions.data / f"{user.name}.pem", "KEYWARD_KEY": regions.data / f"{user.name}.key"}
        session = dev._copy(_protocol="grpc", _variables=files).session(DurationSeconds=36 * 3600)
        left = session.credentials["Expiration"] - regions.time_in()
        assert datetime.timedelta(hours=23) < left <= datetime.timedelta(hours=24, minutes=1)

    def test_a_chain_has_a_longest_length(self, dev):
        role, session = open_role(dev), dev.user(allow("*"))
        for _ in range(16):
            session = session.assume(role)
        session.fails("LimitExceeded", "AssumeRole", RoleArn=role, RoleSessionName="more")

    @pytest.mark.parametrize("where", [REGION, OTHER_REGION])
    @pytest.mark.parametrize("what", ["role", "access key"])
    def test_any_region_ends_a_chain_in_all_regions(self, dev, regions, where, what):
        roles, clients = chain(dev, dev.user(allow("*")))
        wait_until(lambda: error_of(clients[3].other) is None)
        command = ["principal", "disable", roles[1]] if what == "role" else ["access-key", "delete", key_id(clients[0])]
        regions.keyward(*command, region=where)
        wait_until(lambda: not works(clients[3]) and not works(clients[3].other))


@pytest.mark.parametrize("how", ["disable", "revoke"])
def test_an_invitation_ends_with_its_operator(operator, how):
    inviter = operator.person(new_name())
    [certificate] = operator(f"principal create {inviter.arn} --kind operator --out {inviter.name}")["Certificates"]
    token = inviter("cluster invite")["Token"]
    if how == "disable":
        for command in ["disable", "enable"]:
            operator("principal", command, inviter.arn)
    else:
        operator("principal revoke", inviter.arn, certificate["SerialNumber"])
    assert "does not know the invitation" in error_of_joining(operator, token)


class TestServices:
    @pytest.fixture
    def key(self, dev):
        return dev.key()

    def test_by_default_a_session_only_uses_keys(self, dev, key):
        forwarded = dev.user(allow("*")).through(dev.service())
        assert forwarded.can_encrypt(key) and forwarded.can("DescribeKey", KeyId=key)
        for operation, request in [
            ("CreateGrant", {"GranteePrincipal": DEV, "Operations": ["Decrypt"]}),
            ("PutKeyPolicy", {"Policy": policy(allow("kms:*", to=root()))}),
            ("ScheduleKeyDeletion", {}),
            ("ListGrants", {}),
        ]:
            assert "keyward service restrict" in forwarded.denied(operation, KeyId=key, **request)

    def test_operations_and_the_context_name(self, dev, operator, key):
        name = f"{new_name()}.example"
        registered = operator(f"service register {name} --operation Decrypt,ReEncrypt --context-name backup:vault")
        forwarded = dev.user(allow("*")).through(dev.with_credentials(registered, f"service/{name}"))
        own, foreign = (
            dev.Encrypt(KeyId=key, Plaintext=b"x", EncryptionContext=context)["CiphertextBlob"]
            for context in [VAULT, {}]
        )
        assert forwarded.can("Decrypt", CiphertextBlob=own, EncryptionContext=VAULT)
        assert "backup:vault" in forwarded.denied("Decrypt", CiphertextBlob=foreign)
        assert not forwarded.can_encrypt(key, EncryptionContext=VAULT)
        for blob, source, destination in [(own, VAULT, VAULT), (own, VAULT, {}), (foreign, {}, VAULT)]:
            assert forwarded.can(
                "ReEncrypt",
                CiphertextBlob=blob,
                DestinationKeyId=key,
                SourceEncryptionContext=source,
                DestinationEncryptionContext=destination,
            ) == (source == destination)
        [listed] = [one for one in operator("service list")["Services"] if one["Name"] == name]
        assert (listed["Operations"], listed["ContextName"]) == ("Decrypt,ReEncrypt", "backup:vault")
        assert name not in operator.run("risk list").stdout

    def test_an_unrestricted_service_is_a_risk_until_it_is_restricted(self, dev, operator, key):
        service = dev.service()
        operator(f"service restrict {service.name} --unrestricted")
        forwarded = dev.user(allow("*")).through(service)
        assert forwarded.can("ListGrants", KeyId=key)
        assert f"unrestricted-service {service.name}" in operator.run("risk list").stdout
        operator(f"service restrict {service.name} --context-name backup:vault")
        assert not forwarded.can("ListGrants", KeyId=key) and not forwarded.can_encrypt(key)
        assert forwarded.can_encrypt(key, EncryptionContext=VAULT)

    def test_limits_apply_in_linked_regions(self, dev, operator):
        user, name, key = dev.user(allow("*")), f"{new_name()}.example", dev.other.key()
        service = dev.with_credentials(operator(f"service register {name} --context-name backup:vault"))
        wait_until(lambda: error_of(service.other) == "AccessDenied")
        forwarded = service.other.session("CreateForwardAccessSession", **user.signature_for(name))
        assert forwarded.can_encrypt(key, EncryptionContext=VAULT) and not forwarded.can_encrypt(key)

    def test_bad_limits_are_rejected(self, dev, operator):
        restrict = f"service restrict {dev.service().name}"
        assert "outlive" in operator.fails(f"{restrict} --operation CreateGrant", status=None)
        assert "Dcrypt" in operator.fails(f"{restrict} --operation Dcrypt", status=None)
        assert "no encryption context" in operator.fails(f"{restrict} --operation Sign --context-name a", status=None)
        assert "no limit is named" in operator.fails(restrict, status=None)
        assert "outlive" in operator.fails("service register missing.example --operation CreateGrant", status=None)
        assert "NotFound" in operator.fails("service restrict missing.example --unrestricted", status=None)
        assert "not an operator" in operator.new_user().fails(f"{restrict} --unrestricted")

    def test_sessions_end_with_the_access_key_of_the_service(self, dev, regions):
        service = dev.service()
        sessions = [dev.user().through(service), service.session("CreateServiceSession", SourceAccount=ACCOUNT)]
        assert all(session.can("GetCallerIdentity") for session in sessions)
        stubs.as_operator(regions, "DeleteAccessKey", AccessKeyId=key_id(service))
        assert not any(map(works, sessions))


class TestBreakGlass:
    @pytest.fixture
    def account(self):
        return f"--account {next(ACCOUNTS)}"

    @pytest.fixture
    def keepers(self, operator, account):
        keepers = [operator.new_user() for _ in range(3)]
        operator(f"break-glass seal --threshold 2 --valid 900 {account}", *(f"--keeper={one.arn}" for one in keepers))
        return keepers

    def test_only_enough_keepers_with_certificates_open_it(self, operator, account, keepers):
        opening = f"break-glass open --reason test {account}"
        for stranger in [operator, operator.new_user()]:
            assert "not a keeper" in stranger.fails(opening)
        for _ in range(2):
            waiting = keepers[0](opening)
            assert (waiting["Consents"], waiting["Threshold"]) == ([keepers[0].arn], 2)
        assert keepers[2](opening)["SessionToken"]
        assert "already opened" in keepers[1].fails(opening)
        closed = keepers[0](f"break-glass close {account}")
        assert closed["Changes"] == []

    def test_a_consent_ends_with_its_keeper(self, operator, account, keepers):
        opening = f"break-glass open --reason test {account}"
        keepers[0](opening)
        for command in ["disable", "enable"]:
            operator("principal", command, keepers[0].arn)
        assert keepers[1](opening)["Consents"] == [keepers[1].arn]

    def test_bad_seals_are_rejected(self, operator, account):
        one, seal = f"--keeper {operator.new_user().arn}", f"break-glass seal --threshold 2 {account}"
        assert "different keepers" in operator.fails(f"{seal} {one} {one}", status=None)
        assert "user/missing" in operator.fails(f"{seal} {one} --keeper user/missing", status=None)
        operator.fails(f"{seal} {one} --shares 2 --out both", status=USAGE)

    def test_shares_of_earlier_releases_open_it_and_are_a_risk(self, operator, account, regions):
        secret = bytes(range(32))
        digest = hashlib.sha256(secret.hex().encode())
        for number in [1, 2]:
            # The line with slope 1 through the secret, in GF(256).
            body = digest.digest()[:8] + bytes([2, number]) + bytes(byte ^ number for byte in secret)
            text = f"keyward-break-glass-v1-{(body + hashlib.sha256(body).digest()[:8]).hex()}\n"
            (regions.data / f"old-{number}").write_text(text)
        channel = stubs.channels(regions.env[REGION], ["KEYWARD_CA", "KEYWARD_OPERATOR_KEY", "KEYWARD_OPERATOR_CERT"])[
            0
        ]
        stubs.access_services.AccessServiceStub(channel).CallAction(
            stubs.access_messages.CallActionRequest(
                Action="SealBreakGlass", Parameters={"SecretSha256": digest.hexdigest(), "Account": account.split()[1]}
            )
        )
        assert "break-glass-shares" in column(operator("risk list")["Risks"], "Name")
        (regions.data / "old-3").write_text(text.replace("v1-", "v1-00"))
        assert "damaged" in operator.fails("break-glass open old-1 old-3 --reason test", status=FAILED)
        assert operator("break-glass open old-1 old-2 --reason test")["SessionToken"]

    # These advance the clock, so they come last.
    def test_a_consent_expires(self, regions, account, keepers):
        opening = f"break-glass open --reason test {account}"
        keepers[0](opening)
        regions.advance_clock(minutes=61)
        assert keepers[1](opening)["Consents"] == [keepers[1].arn]

    @pytest.mark.parametrize("end", ["close", "expiry"])
    def test_its_credentials_end_and_its_changes_are_listed(self, dev, operator, regions, account, end):
        operator(f"break-glass seal --shares 2 --threshold 2 --valid 900 --out {end} {account}")
        glass = dev.with_credentials(operator(f"break-glass open {end}/share-1 {end}/share-2 --reason test"))
        arn = glass.CreateUser(UserName="helper")["User"]["Arn"]
        glass.set_policy(arn, allow("*"))
        first = dev.with_credentials(glass.CreateAccessKey(UserName="helper")["AccessKey"])
        session = first.assume(first.role(trust(arn), allow("*")))
        second = dev.with_credentials(session.CreateAccessKey(UserName="helper")["AccessKey"])
        key = second.key()
        second.grant(key, DEV, "Decrypt")
        derived = [glass, first, session, second, second.session()]
        assert all(map(works, derived))
        if end == "close":
            changes = operator(f"break-glass close {account}")["Changes"]
        else:
            regions.advance_clock(seconds=901)
        assert not any(map(works, derived))
        [status] = [one for one in operator("break-glass status")["Accounts"] if one["Account"] in account]
        assert end == "expiry" or changes == status["Changes"]
        assert column(status["Changes"], "Operation") == [
            "CreateUser",
            "PutUserPolicy",
            "CreateAccessKey",
            "CreateRole",
            "PutRolePolicy",
            "CreateAccessKey",
            "CreateKey",
            "CreateGrant",
        ]
        assert status["Changes"][-1]["Resource"] == key and DEV in status["Changes"][-1]["Details"]
        assert "CreateGrant" in operator.run("break-glass status").stdout
        # The user and its policy stay, and the ended access keys do not count against its limit.
        assert works(dev.with_access_key(arn))
