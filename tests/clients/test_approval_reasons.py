"""The reasons of requests and of decisions (docs/govern/approvals.md)."""

from console_support import Console
from parity.access import key_policy
from support import REGION, Regions
from test_access_commands import Person


def test_a_requester_gives_one_reason_and_the_approver_another(binary):
    with Regions(binary, names=[REGION]) as regions:
        dev = Person(regions, regions.env[REGION])
        second, key = dev.person("second"), dev("key create")["Arn"]
        dev(f"principal create {second.arn} --kind operator --out second")
        dev("approval require --allow-gaps PutKeyPolicy")
        request = dev.asks(f"key policy put {key} -", stdin=key_policy())
        requester = dev.person(dev.env["KEYWARD_CERT"].removesuffix(".pem"))
        assert requester("approval list")["Approvals"][0].get("PresentPolicy") is None

        assert "no open request" in second.fails(f"approval justify {request} forged")
        assert "is blank" in dev.fails(f"approval justify {request}", " ")
        dev(f"approval justify {request}", "<b>ticket 1")
        assert "has a reason already" in dev.fails(f"approval justify {request} other")
        assert "<b>ticket 1" in second.run(f"approval show {request}").stdout
        with Console(binary, second.env, cwd=regions.data) as console:
            page = console.client.get(f"/approvals/{request}")
            assert "<b>ticket 1" in page.text
            console.client.press(page, "Approve", {"reason": "as agreed"})
        dev.records("ApproveRequest", "as agreed")
        dev(f"key policy put {key} -", stdin=key_policy())
