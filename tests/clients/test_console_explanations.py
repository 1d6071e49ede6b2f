"""The console's explanations of calls, its simulator, and its pages of identities."""

import json
import shlex

import pytest
from botocore.exceptions import ClientError
from console_support import MARKUP, Console, as_operator, segment
from support import REGION, Regions
from test_access_commands import IAM, Person, find, key_policy, policy, statement, trust

ENCRYPT = "key encrypt"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def web(regions):
    with Console(regions.binary, regions.env[REGION]) as console:
        yield console.client


@pytest.fixture
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture
def ada(dev):
    return dev.new_user()


@pytest.fixture
def key(dev):
    return dev("key create")["Arn"]


def request_id(error):
    return find(r"request id ([0-9a-f-]{36})", error)


def explained(web, error):
    return web.get(f"/audit/requests/{request_id(error)}")


def marked(element, tone):
    """Returns the statement that is marked in this tone."""
    return json.loads("".join(row.raw_text for row in element.all(f".row.marked.{tone}")).rstrip(","))


def put(dev, key, *statements):
    dev("key policy put", key, "-", stdin=key_policy(*statements))


def deny(who, **more):
    return statement("kms:Encrypt", Effect="Deny", Principal={"AWS": who.arn}, **more)


def run(person, command, status=0):
    return person.run("", *shlex.split(command)[1:], status=status).stdout


def test_a_pasted_denial_leads_to_its_statement(web, dev, ada, key):
    denial = deny(ada, Sid=MARKUP[:60])
    put(dev, key, denial)
    error = ada.fails(ENCRYPT, key)
    page = web.press(web.get("/audit/requests"), "Explain", {"id": error})
    assert (page.path, page.title) == (f"/audit/requests/{request_id(error)}", "Encrypt was denied")
    assert marked(page, "bad") == denial
    assert "same number, Sid and line" in page.one(".note.bad").text and not page.all(".marked.good")
    assert page.one(".verdict").text == "It would still be denied"
    assert web.get(page.one("a", "Edit the key policy")["href"]).all("textarea")
    assert "explicitly denies" in run(dev, page.commands[-2])


def test_a_statement_that_took_the_place_of_the_deciding_one_is_not_blamed(web, dev, ada, key):
    dev("policy attach KeywardKeyUser", ada.user)
    put(dev, key, deny(ada, Sid="A"))
    error = ada.fails(ENCRYPT, key)

    put(dev, key, deny(dev, Sid="A"))
    page = explained(web, error)
    assert not page.all(".marked.bad") and "may have been edited since" in page.one(".note.info").text
    assert page.one(".verdict").text == "A simulation allows it now"

    put(dev, key, deny(dev, Sid="B"), deny(ada, Sid="A"))
    page = explained(web, error)
    assert page.all(".notice", "not the policy that decided")
    assert marked(page, "bad") == deny(ada, Sid="A") and "does not name it" in page.one(".note.bad").text


def test_a_sid_cannot_imitate_another_statement(web, dev, ada, key):
    dev("policy attach KeywardKeyUser", ada.user)

    def put_in_one_line(one):
        dev("key policy put", key, "-", stdin=json.dumps(json.loads(key_policy(one))))

    denial = deny(ada, Sid="A), line 1 allows key policy, statement 1")
    put_in_one_line(denial)
    error = ada.fails(ENCRYPT, key)
    assert marked(explained(web, error), "bad") == denial

    put_in_one_line(statement("kms:Sign", Sid="A", Principal={"AWS": dev.arn}))
    page = explained(web, error)
    assert page.all(".notice", "not the policy that decided the call") and not page.all(".marked.info")


def test_the_closest_statement_and_the_context_reach_the_simulator(web, dev, ada, key):
    condition = {"StringEquals": {"kms:EncryptionContext:team": "shop"}}
    allow = statement("kms:Encrypt", Principal={"AWS": ada.arn}, Condition=condition)
    put(dev, key, allow)
    page = explained(web, ada.fails(ENCRYPT, key, "--context", f"team= {MARKUP}\nx=y"))
    assert marked(page, "warning") == allow and "comes closest" in page.one(".note.warning").text

    simulator = web.get(page.one("a", "Open in the simulator")["href"])
    assert simulator.one(".note.warning").text == page.one(".note.warning").text
    assert simulator.one(".verdict h2").text == "Denied"
    simulator = web.press(simulator, "Simulate", {"context": "kms:EncryptionContext:team=shop"})
    assert simulator.one(".verdict h2").text == "Allowed" and marked(simulator, "good") == allow
    assert "allows kms:Encrypt" in run(dev, simulator.commands[-1])


def test_policies_of_groups_boundaries_and_roles_are_found(web, dev, ada, key):
    denial = statement("kms:Encrypt", Effect="Deny")
    dev("group create staff")
    dev("group add-user staff", ada.name)
    dev("policy put key,policy group/staff -", stdin=policy(statement("kms:Sign"), denial))
    dev("policy create limit -", stdin=policy(statement("sts:*"), statement("kms:*", Effect="Deny", Sid="Limit")))
    dev("policy set-boundary limit", ada.user)
    page = explained(web, ada.fails(ENCRYPT, key))
    assert marked(page.one(".card", "Inline policy key,policy of group/staff"), "bad") == denial
    assert marked(page.one(".card", "Policy limit"), "bad")["Sid"] == "Limit"

    dev("role create reader --trust -", stdin=trust(dev.arn))
    card = explained(web, ada.fails("role assume reader")).one(".card", "Trust policy of role/reader")
    assert "No statement of this policy allows the call" in card.text
    assert marked(card, "warning")["Principal"] == {"AWS": dev.arn}


def test_a_policy_with_the_name_of_a_built_in_one_is_not_confused_with_it(web, dev, ada, key):
    own = f"{IAM}:policy/KeywardKeyUser"
    denial = statement("kms:Encrypt", Effect="Deny")
    dev("policy create KeywardKeyUser -", stdin=policy(denial))
    dev("policy attach", own, ada.user)
    error = ada.fails(ENCRYPT, key)
    assert marked(explained(web, error), "bad") == denial
    dev("policy attach KeywardKeyUser", ada.user)
    card = explained(web, error).one(".card", "Policy KeywardKeyUser")
    assert "Two policies have this name" in card.text and not card.all(".marked")


def test_a_missing_allow_and_a_session_policy(web, dev, ada, key):
    page = explained(web, ada.fails(ENCRYPT, key))
    assert f"No statement in the policies of {ada.user} allows" in page.one(".card", "Policies of the caller").text

    dev("role create limited --trust -", stdin=trust(dev.arn))
    dev("policy attach KeywardKeyUser role/limited")
    session = dev("role assume limited --policy -", stdin=policy(statement("kms:Encrypt", Effect="Deny")))
    with pytest.raises(ClientError) as denial:
        dev.aws("kms", session).encrypt(KeyId=key, Plaintext=b"x")
    page = web.get("/audit/requests", id=str(denial.value))
    assert "session policy, statement 1" in page.one(".card", "As recorded").text and not page.all(".marked.bad")
    assert "session's own policies" in page.one(".card", "A simulation allows it now").text


def test_an_allowed_call_and_a_disabled_key(web, dev, ada, key):
    dev("policy attach KeywardKeyUser", ada.user)
    ada.run(ENCRYPT, key)
    dev("key disable", key)
    page = web.get(f"/audit/requests/{dev.records('Encrypt', key)[0]['requestID']}")
    assert page.title == "Encrypt succeeded"
    assert "is disabled" in page.one(".card", "A simulation refuses it now").text
    assert marked(page.one(".card", "Policy KeywardKeyUser"), "good")["Effect"] == "Allow"


def test_each_credential_gets_what_it_may_read(regions, web, dev, ada, key):
    put(dev, key, deny(ada))
    error = ada.fails(ENCRYPT, key)
    with Console(regions.binary, as_operator(dev.env)) as console:
        page = explained(console.client, error)
        assert "explicitly denies" in page.text and "--cert" in page.one(".card", "Key policy").text
    with Console(regions.binary, ada.env, cwd=regions.data) as console:
        own = console.client
        for path in [f"/audit/requests/{request_id(error)}", "/simulator", "/identities"]:
            assert "KeywardAccessAuditor" in own.get(path, status=403).text
        assert "To see all its policies" in own.get(f"/identities/{segment(ada.arn)}").text
        dev("policy attach KeywardAccessAuditor", ada.user)
        assert "kms:GetKeyPolicy" in explained(own, error).one(".card", "Key policy").text
    denials = dev.run("audit query --outcome denied --output json --principal", ada.arn).stdout
    assert [json.loads(line)["eventName"] for line in denials.splitlines()] == ["Encrypt"]


def test_bad_input_keeps_the_form(web, dev, key):
    assert web.get("/audit/requests", status=400, id=f"{MARKUP} {key}").one("textarea").raw_text.endswith(key)
    assert "no record" in web.get(f"/audit/requests/{key[-36:]}", status=404).text
    question = {"principal": dev.user, "action": "decrypt", "key": key}
    for change, status, message in [
        ({"context": f"a=b\n{MARKUP}"}, 400, "Line 2"),
        ({"context": "a=b\n" * 101}, 400, "at most 100"),
        ({"context": "colour=red"}, 400, "unknown condition key"),
        ({"resource": "*"}, 400, "not both"),
        ({"key": ""}, 400, "Enter its alias"),
        ({"action": "fly"}, 400, "is not an action"),
        ({"principal": "user/nobody"}, 404, "not a principal"),
    ]:
        page = web.get("/simulator", status=status, **question | change)
        assert message in page.one(".notice").text
        assert page.one(".simulator form").fields()["action"] == (question | change)["action"]


def test_identities_are_searched_and_paged(web, dev):
    access_key = {"AccessKeyId": dev.env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": dev.env["AWS_SECRET_ACCESS_KEY"]}
    iam = dev.aws("iam", access_key)
    names = [f"user/paged-{number:02}" for number in range(52)]
    for name in names:
        iam.create_user(UserName=name.removeprefix("user/"))
    dev("role create paged --trust - --description", MARKUP, stdin=trust(dev.arn))
    first = web.get("/identities", search="PAGED", kind="user")
    second = web.get(first.one("a", "Next page")["href"])
    assert [row["Name"] for row in first.rows + second.rows] == names and len(second.rows) == 2
    roles = web.get("/identities", search="paged", kind="role")
    assert [row["Name"] for row in roles.rows] == [f"role/paged {MARKUP}"]
    assert "role/paged" in run(dev, roles.commands[0])
    assert dev.arn in web.get(roles.one("tbody a")["href"]).one(".card", "Trust policy").text
    assert "No identity matches" in web.get("/identities", search=MARKUP).text
    web.get(f"/identities/{segment(f'{IAM}:user/nobody')}", status=404)


def test_an_identity_shows_its_policies_and_keys_but_no_secret(web, dev, ada, key):
    dev("group create shop")
    dev("group add-user shop", ada.name)
    dev("policy put own", ada.user, "-", stdin=policy(statement("kms:Encrypt")))
    dev("policy put own group/shop -", stdin=policy(statement("kms:Verify")))
    secret = dev("access-key create", ada.arn)["SecretAccessKey"]
    ada.run(ENCRYPT, key)
    ada.fails("key show", key)
    page = web.get(f"/identities/{segment(ada.arn)}")
    assert [(row["Calls"], row["Denied"]) for row in page.rows if {"Key", "Calls"} <= row.keys()] == [("2", "1")]
    assert [row["Applies"] for row in page.rows if "Policy" in row] == ["Directly", "Through the group shop"]
    assert "kms:Encrypt" in page.one("#policy").text and secret not in page.body
    assert "kms:Verify" in web.get(page.all("a", "own")[-1]["href"].split("#")[0]).one("#policy").text
    assert len(web.get(page.one("a", "Denials")["href"]).rows) == 1
    assert web.get(page.one("a", "Simulate a call")["href"]).one(".simulator form").fields()["principal"] == ada.arn
    for command in page.commands:
        run(dev, command)


def test_a_statement_for_the_account_is_not_said_to_allow_a_denied_call(web, ada, key):
    page = explained(web, ada.fails(ENCRYPT, key))
    assert "Statement 1 leaves this call to the caller's IAM policies" in page.text
    assert not page.all(".row.marked.good")
