"""The console's pages for the two-person rule."""

import json
import shlex

import pytest
from console_support import MARKUP, Console, as_user
from support import REGION, Regions, wait_until
from test_access_commands import IAM, Person, key_policy, statement


@pytest.fixture(scope="module")
def dev(binary):
    """The user `dev` and the first operator, before the rule is on."""
    with Regions(binary, names=[REGION]) as regions:
        yield Person(regions, regions.env[REGION])


def console_of(person, env=None):
    return Console(person.regions.binary, env or person.env, cwd=person.regions.data)


@pytest.fixture(scope="module")
def approver(dev):
    return dev.new_user()


@pytest.fixture(scope="module")
def second(dev, approver):
    """The second operator. The rule is on."""
    dev(f"principal create {IAM}:user/second --kind operator --out second")
    with console_of(dev) as console:
        assert "The two-person rule is off" in console.client.get("/approvals").text
    dev(f"approval require --allow-gaps Destruction PutKeyPolicy UpdateKeyDescription --approver {approver.arn}")
    return dev.person("second")


@pytest.fixture(scope="module")
def web(second):
    with console_of(second) as console:
        yield console.client


@pytest.fixture
def key(dev, second):
    return dev("key create")["KeyId"]


def status(second, approval):
    [found] = [one for one in second("approval list")["Approvals"] if one["ApprovalId"] == approval]
    return found["Status"]


def parameters(page):
    return {one.one("dt").text: one.one("dd") for one in page.one(".parameters").children}


def enabled(page):
    return [button.text for button in page.all(".approval button") if button["disabled"] is None]


def test_the_requester_goes_on_with_the_approved_waiting_period(dev, second, key):
    approval = dev.asks(f"key schedule-deletion {key} --days 7")
    second("approval approve", approval)
    with console_of(dev, as_user(dev.env)) as console:
        own = console.client
        form = own.get(own.get(f"/approvals/{approval}").one("a", "Go on with the deletion")["href"])
        assert form.one("#asked").text == "Your request for 7 days: Approved"
        own.press(form, "Schedule deletion", {"name": key})
    assert dev("key show", key)["KeyState"] == "PendingDeletion"


def test_the_requester_learns_of_a_denial(dev, second, key):
    second("approval deny", dev.asks(f"key schedule-deletion {key} --days 30"))
    with console_of(dev, as_user(dev.env)) as console:
        own = console.client
        page = own.press(own.get(f"/keys/{key}/delete"), "Schedule deletion", {"name": key}, status=403)
    assert "The second person has denied this" in page.text and not page.all("a", "Show the request")


def test_the_explanation_of_a_waiting_call_blames_the_rule(dev, second, web, key):
    approval = dev.asks(f"key schedule-deletion {key}")
    [record] = dev.records("ScheduleKeyDeletion", key)
    page = web.get(f"/audit/requests/{record['requestID']}")
    assert page.one(".notice", "The two-person rule stopped").one("a")["href"] == f"/approvals/{approval}"
    assert page.one(".verdict").text == "It needs a second person"
    assert "Needed approval" in page.text and "was denied" not in page.title
    second("approval deny", approval)


def test_a_deletion_shows_its_users_and_is_approved_once(dev, second, web, key):
    dev("key encrypt", key)
    deletion = f"key schedule-deletion {key} --days 9"
    path = f"/approvals/{dev.asks(deletion)}"
    for listing in ["/approvals", "/"]:
        assert path in [link["href"] for link in web.get_whole(listing).all("a", "ScheduleKeyDeletion")]
    wait_until(lambda: "1 principal used the key" in web.get(path).text)
    page = web.get(path)
    assert parameters(page)["pendingWindowInDays"].text == "9"
    assert web.get(parameters(page)["keyArn"].one("a")["href"]).status == 200
    approved = web.press(page, "Approve")
    assert "Approved as user/second" in approved.one("#done").text
    assert "already approved" in web.press(page, "Approve", status=409).text
    assert {"Decision": "Approved by user/second"}.items() <= web.get("/approvals").rows[-1].items()
    dev(deletion)
    assert dev("key show", key)["KeyState"] == "PendingDeletion"
    assert "changed nothing" in web.press(page, "Deny", status=404).text
    assert web.get(path, status=404).title == "This request is not open"


def test_a_denial_is_final_and_withdraws_an_approval(dev, second, web, key):
    approval = dev.asks(f"key schedule-deletion {key}")
    page = web.get(f"/approvals/{approval}")
    second.run("", *shlex.split(page.commands[1])[1:])
    denied = web.press(web.get(page.path), "Withdraw the approval")
    assert "withdraws the approval of user/second" in denied.one("#done").text and enabled(denied) == []
    for button in ["Approve", "Deny"]:
        assert "already denied" in web.press(page, button, status=409).text
    assert "has denied" in dev.fails(f"key schedule-deletion {key}")


def test_parameters_are_exact_and_stay_text(dev, web, key):
    page = web.get("/approvals/" + dev.asks("key set-description", key, MARKUP + "  a\u202eb\n"))
    assert parameters(page)["description"].raw_text == MARKUP + "  a\\u{202e}b\\u{a}"
    policy = key_policy(
        statement("kms:Decrypt", Principal="*", Condition={"StringEquals": {"kms:EncryptionContext:a": MARKUP}})
    )
    (dev.regions.data / "policy.json").write_text(policy.replace("\n", " " * 50))
    page = web.get(f"/approvals/{dev.asks('key policy put', key, 'policy.json')}")
    shown = parameters(page)["policy"]
    assert json.loads(shown.one(".listing").raw_text) == json.loads(policy) and len(shown.all(".row")) > 15
    assert "Decrypt" in page.one("section", "Who gains and who loses").one(".changes").text
    assert shown.one("pre").raw_text.replace("\\u{9}", "\t") == policy.replace("\n", " " * 50)


def test_an_approver_first_sees_the_warnings_and_the_changed_lines(dev, web, key):
    (dev.regions.data / "open.json").write_text(key_policy(statement("kms:Decrypt", Principal="*")))
    page = web.get(f"/approvals/{dev.asks('key policy put', key, 'open.json')}")
    changes = page.one("section", "What changes")
    assert changes.all(".notice .muted") and "kms:Decrypt" in changes.text.split("Changed lines")[1]
    assert page.text.index("What changes") < page.text.index("Who gains") < page.text.index("The exact request")
    with console_of(dev) as console:
        changes = console.client.get(page.path).one("section", "What changes")
        assert "kms:Decrypt" in changes.text.split("Changed lines")[1]


def test_only_a_second_person_is_offered_the_approval(dev, second, approver, key):
    approval = dev.asks(f"key schedule-deletion {key}")
    path = f"/approvals/{approval}"
    with console_of(dev, as_user(dev.env)) as console:
        page = console.client.get(path)
        assert enabled(page) == [] and "user/dev has made this request" in page.text
        console.client.post(path, {"decision": "approve", "as": dev.arn}, status=403)
        console.client.post(path, {"decision": "approve", "as": second.arn}, status=400)
        console.client.post(path, {"as": dev.arn}, status=400)
        console.client.get("/approvals/1234", status=400)
    assert status(second, approval) == "Pending"
    with console_of(approver) as console:
        of_operator = dev.asks("approval off")
        assert "not yours to see" in console.client.get(f"/approvals/{of_operator}", status=404).text
        assert f"Approved as {approver.user}" in console.client.press(console.client.get(path), "Approve").text
    with console_of(dev) as console:
        assert enabled(console.client.get(f"/approvals/{of_operator}")) == ["Deny"]


def test_the_console_chooses_the_credential_that_may_decide(dev, second, approver, key):
    operator = {"KEYWARD_OPERATOR_CERT": "second.pem", "KEYWARD_OPERATOR_KEY": "second.key"}
    path = f"/approvals/{dev.asks(f'key schedule-deletion {key}')}"
    with console_of(dev, dev.env | operator) as console:
        text = console.client.get(path).text
        assert "You decide as user/second" in text and "also has a credential of the requester" in text
    with console_of(approver, approver.env | operator) as console:
        page = console.client.get(path)
        assert [option.text for option in page.all("option")] == [approver.user, second.user]
        assert "Denied as user/second" in console.client.press(page, "Deny", {"as": second.arn}).text


def test_a_holder_key_is_typed_and_checked(dev, second, web):
    holder_key = dev("certificate request --out carol")["PublicKeySha256"]
    create = f"principal create {IAM}:user/carol --kind operator --csr carol.csr --out carol"
    approval = dev.asks(create)
    page = web.get(f"/approvals/{approval}")
    assert page.one(".approval form").fields()["holder-key"] == "" and holder_key not in "".join(page.commands)
    assert "64 hexadecimal digits" in web.press(page, "Approve", {"holder-key": MARKUP[:60]}, status=400).text
    assert "ask the holder" in web.press(page, "Approve", {"holder-key": "0" * 64}, status=400).text
    assert status(second, approval) == "Pending"
    web.press(page, "Approve", {"holder-key": holder_key})
    dev(create)
    families = dev(f"principal certificates {IAM}:user/carol")["Families"]
    assert [one["Holders"] for one in families] == [[f"{IAM}:user/carol"]]


def test_a_long_list_has_each_request_once(dev, second, web, key):
    for number in range(51):
        # A denied request does not count towards the requester's limit.
        second("approval deny", dev.asks("key set-description", key, f"number {number}"))
    first = web.get("/approvals")
    last = web.get(first.one("a", "Next page")["href"])
    links = [link["href"] for page in (first, last) for link in page.all("a.operation")]
    expected = [f"/approvals/{one['ApprovalId']}" for one in second("approval list")["Approvals"]]
    assert sorted(link.split("?")[0] for link in links) == sorted(expected)
    assert parameters(web.get(links[-1]))["description"].text.startswith("number")
