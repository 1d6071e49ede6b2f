"""One person is one person, whatever credentials they obtain; and renewals stay within their source."""

import datetime
import hashlib
import itertools
import json
import os
import shutil
import subprocess

import pytest
from support import REGION, Regions, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person, find

NUMBERS = itertools.count()
SAME_PERSON = "could hold both"


def new_name():
    return f"person-{next(NUMBERS)}"


def openssl(person, words):
    return subprocess.run(["openssl", *words.split()], cwd=person.regions.data, check=True, capture_output=True).stdout


def new_authority(person):
    name = new_name()
    openssl(
        person,
        f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -days 2 "
        f"-keyout {name}.key -out {name}.pem",
    )
    return name, hashlib.sha256(openssl(person, f"x509 -in {name}.pem -outform DER")).hexdigest()


def outside_certificate(person, authority, arn):
    """Returns a caller with a certificate of an outside authority."""
    name = new_name()
    openssl(
        person,
        f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -days 1 "
        f"-CA {authority}.pem -CAkey {authority}.key -keyout {name}.key -out {name}.pem "
        f"-addext subjectAltName=URI:{arn} -addext basicConstraints=critical,CA:FALSE "
        "-addext extendedKeyUsage=clientAuth",
    )
    return person.person(name)


def certify(person, authority, arn):
    """Returns an operator with a certificate of an outside authority, once the Region accepts it."""
    operator = outside_certificate(person, authority, arn)
    # A node's TLS learns of a new authority a moment after the change.
    wait_until(lambda: operator.run("cluster status", status=None).returncode == 0)
    return operator


def approved(requester, approver, *command):
    approver("approval approve", requester.asks(*command))
    return requester(*command)


def listed(approver, approval):
    [found] = [one for one in approver("approval list")["Approvals"] if one["ApprovalId"] == approval]
    return found


@pytest.fixture(scope="module")
def first(binary):
    """The first operator, who is also the key administrator `dev`."""
    with Regions(binary, names=[REGION]) as regions:
        first = Person(regions, regions.env[REGION])
        first(f"principal create {IAM}:user/second --kind operator --out second")
        yield first


@pytest.fixture
def rule(first):
    """Returns a function that switches the rule on, and returns the second operator."""
    second = first.person("second")

    def switch_on(operations="DisableKey"):
        first(f"approval require --allow-gaps {operations}")
        return second

    yield switch_on
    if first("approval list")["Rule"]:
        approved(first, second, "approval off")


def test_an_approval_covers_the_public_key(first, rule):
    second, name = rule(), new_name()
    create = f"principal create {IAM}:user/{name} --kind operator"
    second("approval approve", first.asks(f"{create} --outside"))
    approval = first.asks(f"{create} --out {name}")
    shown = listed(second, approval)["Parameters"]["publicKeySha256"]
    second("approval approve", approval)
    assert first.asks(f"{create} --out {name}-other") != approval

    pending = first.regions.data / f"{name}.key.pending"
    assert pending.stat().st_mode & 0o777 == 0o600
    pending.chmod(0o644)
    assert "0600" in first.fails(f"{create} --out {name}", status=FAILED)
    pending.chmod(0o600)
    first(f"{create} --out {name}")
    assert not pending.exists()
    assert hashlib.sha256(openssl(first, f"pkey -in {name}.key -pubout -outform DER")).hexdigest() == shown


def test_a_fault_rule_needs_a_second_operator(first, rule):
    second, add = rule(), "fault add --hang --operation Sign"
    approval = first.asks(add)
    assert first("fault list")["FaultRules"] == []
    second("approval approve", approval)
    assert first.asks("fault add --hang") != approval
    first(add)
    assert len(first("fault list")["FaultRules"]) == 1
    first("fault clear")


def test_an_approver_sees_what_a_policy_changes_and_approves_only_that(first, rule):
    key, other = (first("key create")["KeyId"] for _ in range(2))
    user, present = first.new_user(), first(f"key policy show {key}")
    everybody = {"Effect": "Allow", "Principal": "*", "Action": "kms:Decrypt", "Resource": "*"}
    for name, more in [("same", []), ("open", [everybody])]:
        (first.regions.data / name).write_text(json.dumps(present | {"Statement": present["Statement"] + more}))
    second = rule("PutKeyPolicy")
    approval, unrelated = (first.asks(f"key policy put {one} open") for one in [key, other])
    shown = first.run(f"approval show {approval}").stdout
    places = [shown.index(text) for text in ['+       "Action": "kms:Decrypt"', "Warning", user.arn, "Requester"]]
    assert places == sorted(places)
    review = second(f"approval show {approval}")["Review"]
    assert review["Warnings"] and review["Preview"]["Changes"] and not review["NotShown"]
    assert '+       "Action": "kms:Decrypt",' in review["Lines"]

    second(f"approval approve {approval} --reason ticket-4711")
    first.records("ApproveRequest", "ticket-4711")
    approved(first, second, f"key policy put {key} same")
    assert first.asks(f"key policy put {key} open") != approval
    assert first.asks(f"key policy put {other} open") == unrelated


def test_an_approver_sees_every_field(first, rule):
    second = rule()
    approval = first.asks("cluster invite --valid 1234")
    assert listed(second, approval)["Parameters"]["validSeconds"] == "1234"


@pytest.mark.parametrize("with_csr", [False, True])
def test_an_operator_does_not_approve_through_a_certificate_that_he_obtained(first, rule, with_csr):
    second, name, next_name = rule(), new_name(), new_name()
    if with_csr:
        first(f"certificate request --out {name}")
    csr = f"--csr {name}.csr" * with_csr
    approved(first, second, f"principal create {IAM}:user/{name} --kind operator --out {name} {csr}")
    puppet = first.person(name)
    puppet("certificate renew --force")
    assert SAME_PERSON in puppet.fails("approval approve", first.asks("approval off"))
    assert SAME_PERSON in first.fails("approval approve", puppet.asks("approval off"))

    approved(puppet, second, f"principal create {IAM}:user/{next_name} --kind operator --out {next_name}")
    assert SAME_PERSON in first.person(next_name).fails("approval approve", first.asks("approval off"))


def test_changing_the_rule_does_not_separate_people(first, rule):
    second, name = rule(), new_name()
    approved(first, second, f"principal renew {second.arn} --out {name}")
    approved(first, second, "approval require --allow-gaps EnableKey")
    copy = first.person(name)
    assert SAME_PERSON in copy.fails("approval approve", first.asks("approval off"))
    copy.asks(f"principal disable {second.arn}")


def test_a_new_operator_with_her_own_key_is_a_second_person(first, rule):
    second, name = rule(), new_name()
    key = first(f"certificate request --out {name}")["PublicKeySha256"]
    create = f"principal create {IAM}:user/{name} --kind operator --csr {name}.csr --out {name}"
    approval = first.asks(create)
    assert "deny" in second.fails(f"approval approve {approval} --holder-key {'0' * 64}", status=None)
    assert listed(second, approval)["Status"] == "Pending"
    second(f"approval approve {approval} --holder-key {key}")
    first(create)
    carol = first.person(name)
    assert [one["Holders"] for one in first(f"principal certificates {carol.arn}")["Families"]] == [[carol.arn]]
    approved(first, carol, "approval off")


def test_a_signing_request_is_checked_before_it_is_sent(first):
    create = f"principal create {IAM}:user/nobody --kind user --csr second.key"
    assert "no valid signing request" in first.fails(f"{create} --out nobody", status=FAILED)
    first.fails(f"{create} --outside", status=USAGE)


def test_access_keys_and_sessions_count_as_the_person_who_obtained_them(first, rule):
    admin, user, role, key = new_name(), new_name(), new_name(), first("key create")["KeyId"]
    first(f"principal create {IAM}:user/{admin} --kind administrator --outside")
    administrator = "arn:aws:iam::aws:policy/AdministratorAccess"
    first(f"policy attach {administrator} user/{admin}")
    second = rule()
    of_admin = approved(first, second, f"access-key create {IAM}:user/{admin}")
    iam = first.aws("iam", of_admin)
    iam.create_user(UserName=user)
    iam.attach_user_policy(UserName=user, PolicyArn=administrator)
    of_user = iam.create_access_key(UserName=user)["AccessKey"]
    trust = {"Statement": {"Effect": "Allow", "Principal": {"AWS": f"{IAM}:root"}, "Action": "sts:AssumeRole"}}
    iam.create_role(RoleName=role, AssumeRolePolicyDocument=json.dumps({"Version": "2012-10-17", **trust}))
    iam.attach_role_policy(RoleName=role, PolicyArn=administrator)
    sts = first.aws("sts", of_user)
    of_role = sts.assume_role(RoleArn=f"{IAM}:role/{role}", RoleSessionName="puppet")["Credentials"]

    for credentials in [of_admin, of_user, of_role, sts.get_session_token()["Credentials"]]:
        kms = first.aws("kms", credentials)
        with pytest.raises(kms.exceptions.ClientError, match="approval id") as denial:
            kms.disable_key(KeyId=key)
        approval = str(denial.value).split("approval id ")[1][:16]
        assert SAME_PERSON in first.fails("approval approve", approval)
        second("approval approve", approval)
        kms.disable_key(KeyId=key)


def test_an_outside_authority_counts_as_the_operator_who_added_it(first, rule):
    (early, _), (late, _), name = new_authority(first), new_authority(first), new_name()
    first(f"authority add {early}.pem")
    second = rule()
    approved(first, second, f"authority add {late}.pem")
    approved(first, second, f"principal create {IAM}:user/{name} --kind operator --outside")
    for authority in [early, late]:
        puppet = certify(first, authority, f"{IAM}:user/{name}")
        assert SAME_PERSON in puppet.fails("approval approve", first.asks("approval off"))
        forged = outside_certificate(first, authority, second.arn)
        assert "was not created for one" in forged.fails("approval approve", first.asks("approval off"))


def test_removing_an_authority_does_not_lock_out_another_operator(first, rule):
    (authority, fingerprint), name = new_authority(first), new_name()
    first(f"authority add {authority}.pem")
    first(f"principal create {IAM}:user/{name} --kind operator --outside")
    rule()
    outsider = certify(first, authority, f"{IAM}:user/{name}")
    approved(first, outsider, f"authority remove {fingerprint.upper()}")

    def stated_cause():
        # With TLS 1.3, a client can see the closed connection before the alert. That call fails too, but proves nothing.
        error = outsider.fails("cluster status", status=None)
        return None if "the server closed the connection" in error else error

    # The call is rejected at once, and a moment later the handshake is.
    find("(no longer trusted|rejected the certificate)", wait_until(stated_cause))


def test_an_authority_that_is_added_again_counts_as_the_operator_who_added_it(first, rule):
    (authority, fingerprint), name = new_authority(first), new_name()
    first(f"authority add {authority}.pem")
    first(f"authority remove {fingerprint}")
    first(f"principal create {IAM}:user/{name} --kind operator --outside")
    approved(first, rule(), f"authority add {authority}.pem")
    puppet = certify(first, authority, f"{IAM}:user/{name}")
    assert SAME_PERSON in puppet.fails("approval approve", first.asks("approval off"))


@pytest.mark.parametrize("how", ["disable", "revoke"])
def test_an_approval_ends_with_its_approver(first, rule, how):
    third, (ended, kept) = first.person(new_name()), (first("key create")["KeyId"] for _ in range(2))
    [certificate] = first(f"principal create {third.arn} --kind operator --out {third.name}")["Certificates"]
    second = rule()
    third("approval approve", first.asks(f"key disable {ended}"))
    second("approval approve", first.asks(f"key disable {kept}"))
    if how == "disable":
        second("approval approve", first.asks(f"principal enable {third.arn}"))
        approved(first, second, f"principal disable {third.arn}")
        # That approval was for a principal that nobody had disabled.
        approved(first, second, f"principal enable {third.arn}")
    else:
        approved(first, second, f"principal revoke {third.arn} {certificate['SerialNumber']}")
    first.asks(f"key disable {ended}")
    first(f"key disable {kept}")


def test_approvals_end_with_an_outside_authority(first, rule):
    (authority, fingerprint), name, key = new_authority(first), new_name(), first("key create")["KeyId"]
    first(f"authority add {authority}.pem")
    first(f"principal create {IAM}:user/{name} --kind operator --outside")
    second = rule()
    outsider = certify(first, authority, f"{IAM}:user/{name}")
    outsider("approval approve", first.asks(f"key disable {key}"))
    approved(first, second, f"authority remove {fingerprint}")
    first.asks(f"key disable {key}")


def test_groups_name_calls_by_their_effect(first, rule):
    alias, own = f"alias/{new_name()}", first("key create")["KeyId"]
    first(f"alias create {alias} {own}")
    key = first("key create --external")["KeyId"]
    (first.regions.data / "material").write_bytes(os.urandom(32))
    second = rule("Access")
    for command in [f"alias update {alias} {key}", f"alias delete {alias}", f"alias create {alias}-new {key}"]:
        first.asks(command)
    second("approval approve", first.asks(f"key import {key} material --days 9 --timeout 60"))
    assert "other material or options" in first.fails(f"key import {key} material --timeout 60", status=FAILED)
    first(f"key import {key} material --days 9")
    assert not (first.regions.data / "material.pending").exists()

    approved(first, second, "approval require --allow-gaps Destruction")
    first.asks(f"key schedule-deletion {own}")
    first.asks(f"key delete-material {key}")
    first(f"alias delete {alias}")


def new_user(first, options=""):
    user = first.person(new_name())
    first(f"principal create {user.arn} --kind user --out {user.name} {options}")
    return user


def test_a_renewal_has_at_most_the_lifetime_that_the_operator_chose(first):
    user = new_user(first, "--days 1")

    def renewed_hours(seconds):
        [renewed] = user(f"certificate renew --force --valid {seconds}")["Certificates"]
        left = datetime.datetime.fromisoformat(renewed["NotAfter"]) - datetime.datetime.now(datetime.UTC)
        return round(left / datetime.timedelta(hours=1))

    assert [renewed_hours(seconds) for seconds in [397 * 86400, 7200, 397 * 86400]] == [24, 2, 24]


def test_a_family_has_two_valid_certificates_and_leaves_room_for_others(first):
    user, data = new_user(first), first.regions.data
    earlier = []
    for number in range(102):
        if number in (0, 100, 101):
            earlier.append(first.person(new_name()))
            for suffix in ["pem", "key"]:
                shutil.copy(data / f"{user.name}.{suffix}", data / f"{earlier[-1].name}.{suffix}")
        user("certificate renew --force")
    earlier[0].fails("key random")
    assert "superseded" in earlier[1].fails("key random")
    earlier[2]("key random")
    [family] = first(f"principal certificates {user.arn}")["Families"]
    assert len(family["Certificates"]) == 2
    first(f"principal renew {user.arn} --out {new_name()}")


def test_records_name_the_serial_number(first):
    user = new_user(first)
    user("certificate renew --force")
    first(f"principal renew {user.arn} --out {new_name()}")
    families = sorted(first(f"principal certificates {user.arn}")["Families"], key=lambda one: len(one["Certificates"]))
    issued, created = (family["SerialNumber"] for family in families)
    [renewed] = {one["SerialNumber"] for one in families[1]["Certificates"]} - {created}
    for event, serial in [("CreatePrincipal", created), ("RenewCertificate", renewed), ("IssueCertificate", issued)]:
        first.records(event, serial)
