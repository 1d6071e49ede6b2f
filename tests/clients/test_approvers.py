"""What approvers and auditors see of a request from another account than the operators' (docs/govern/approvals.md)."""

from types import SimpleNamespace

import pytest
from console_support import Console
from parity.access import OTHER_ACCOUNT, allow, policy, root
from support import ACCOUNT, REGION, Regions
from test_access_commands import Person
from test_auditors import events
from test_key_access import person_with

SHARED = policy(allow("kms:*", to=root(OTHER_ACCOUNT)), allow("kms:Decrypt", to="*"))


@pytest.fixture(scope="module")
def people(binary):
    with Regions(binary, names=[REGION]) as regions:
        operator = Person(regions, regions.env[REGION])
        author = person_with(operator, allow(["kms:*", "keyward:*"]), account=OTHER_ACCOUNT)
        approver = person_with(operator, allow("kms:GenerateRandom"), account=OTHER_ACCOUNT)
        auditor = person_with(operator, allow("keyward:LookupEvents"))
        operator(f"principal create {operator.person('second').arn} --kind operator --out second")
        operator(
            f"approval require --allow-gaps PutKeyPolicy --approver arn:aws:iam::{OTHER_ACCOUNT}:user/{approver.name}"
        )
        yield SimpleNamespace(operator=operator, author=author, approver=approver, auditor=auditor)


@pytest.mark.parametrize("who", ["approver", "operator"])
def test_an_approver_sees_the_warnings_of_the_author_and_who_gains(people, binary, who):
    key, approver = people.author("key create")["Arn"], getattr(people, who)
    request = people.author.asks(f"key policy put {key} -", stdin=SHARED)
    own, review = (person(f"approval show {request}")["Review"] for person in [people.author, approver])
    assert review["NotShown"] == [] and review["Warnings"] == own["Warnings"] != []
    assert any(row["Arn"] == "*" and row["Gains"] for row in review["Preview"]["Changes"])
    assert (ACCOUNT in str(review)) == (who == "operator")
    assert "you could not change" not in approver.run(f"approval show {request}").stderr
    with Console(binary, approver.env, cwd=approver.regions.data) as console:
        page = console.client.get(f"/approvals/{request}")
        assert "Decrypt" in page.one(".card", "Who gains").text and "are missing" not in page.text
        assert "Everybody" in page.one(".card", "Who gains").text


def test_every_answer_has_everybody_and_only_the_accounts_that_the_key_names(people):
    key = people.author("key create --policy -", stdin=SHARED)["Arn"]

    def answers():
        return [str(people.author(words)) for words in [f"key who-can {key} decrypt", f"key access {key}"]]

    assert all("'*'" in answer and ACCOUNT not in answer for answer in answers())
    people.author(f"grant create {key} {root(ACCOUNT)} Decrypt")
    assert all("'*'" in answer and root(ACCOUNT) in answer for answer in answers())


def test_an_approver_can_ask_only_about_the_text_and_the_key_of_an_open_request(people):
    key, other = (people.author("key create")["Arn"] for _ in range(2))
    request = people.author.asks(f"key policy put {key} -", stdin=SHARED)
    people.approver(f"policy preview {key} -", stdin=SHARED)
    people.approver.fails(f"policy preview {other} -", stdin=SHARED)
    people.approver.fails(f"policy preview {key} -", stdin=SHARED.replace("Decrypt", "Encrypt"))
    people.approver(f"approval approve {request}")
    people.author(f"key policy put {key} -", stdin=SHARED)
    people.approver.fails(f"policy preview {key} -", stdin=SHARED)


def test_a_decision_and_its_use_are_events_of_the_account_that_asked(people):
    key = people.author("key create")["Arn"]
    request = people.author.asks(f"key policy put {key} -", stdin=SHARED)
    people.operator.person("second")(f"approval approve {request} --reason merger")
    people.author(f"key policy put {key} -", stdin=SHARED)
    found = {event["eventName"]: event for event in events(people.author, f"--key-id {key}")}
    assert found["ApproveRequest"]["requestParameters"]["reason"] == "merger"
    assert found["UseApproval"]["serviceEventDetails"]["approvalId"] == request
    assert request not in str(events(people.auditor))
