"""Keyward's copy of AWS's model of KMS has all that the pinned botocore has."""

import json

import botocore.session
from support import ROOT


def names(model):
    found = set(model["operations"])
    for name, shape in model["shapes"].items():
        found |= {name, *(f"{name}.{part}" for kind in ["members", "enum"] for part in shape.get(kind, []))}
    return found


def test_the_model_has_every_operation_member_and_value():
    pinned = botocore.session.get_session().get_component("data_loader").load_service_model("kms", "service-2")
    own = json.loads((ROOT / "crates/contract/api/aws/kms-2014-11-01.json").read_text())
    assert "MessageType.RAW" in names(pinned)
    assert names(pinned) - names(own) == set()
