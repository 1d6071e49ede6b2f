"""Until a Region is finalized, no node gets a root that the previous binary cannot open."""

import json

import pytest
from root_support import Swtpm
from stored_regions import HOST
from test_stored_data import empty, old

__all__ = ["empty", "old"]


@pytest.mark.parametrize("commit", ["dc87631"])
def test_roots_in_a_tpm_or_a_key_service_wait_for_finalizing(old, commit):
    node, path, config = old.eu, old.directory / "new.root", old.directory / "new/keyward.toml"

    def refused(*arguments, stdin=""):
        result = node.run(*arguments, stdin=stdin)
        if "approval approve" in result.stderr:
            node.text("approval", "approve", node.request_approval(*arguments), caller=f"{node.region}/second")
            result = node.run(*arguments)
        assert result.returncode != 0 and not path.exists(), result.stdout
        return result.stderr

    node.start()
    number = node("root", "list")["Roots"][0]["Node"]
    with Swtpm() as tpm:
        add_tpm = ["root", "add", number, "tpm", "--path", path, "--device", tpm.socket]
        key = [
            "--key-arn",
            "arn:aws:kms:us-east-1:111122223333:alias/a",
            "--kms-endpoint",
            f"http://{old.us.aws_address}",
        ]
        for add in (add_tpm, ["root", "add", number, "aws-kms", "--path", path, *key]):
            assert "needs Region version 9" in refused(*add)

        config.parent.mkdir()
        config.write_text(
            f'node = {{ region = "{node.region}", listen = "{HOST}:{old.port + 8}", data = "data" }}\n'
            'tls = { certificate = "node.pem", private_key = "node.key", authority = "ca.pem" }\n'
            f'root = {{ provider = "tpm", path = {json.dumps(str(path))}, device = {json.dumps(str(tpm.socket))} }}\n'
        )
        invitation = node.approved("cluster", "invite")["Token"]
        assert "needs a later Region version" in refused("cluster", "join", "--config", config, stdin=invitation)

        node.approved("snapshot", "save", "before.snapshot")
        node.approved("cluster", "upgrade", "finalize", "--yes")
        assert node.approved(*add_tpm)["RootId"].startswith("tpm:")
        node.stop()
        path.unlink()
        restore = ["snapshot", "restore", "before.snapshot", "--config", config, "--roots-of", node.config]
        assert "restore it with a root in a file" in refused(*restore)
