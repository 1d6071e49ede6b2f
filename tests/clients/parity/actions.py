"""The actions of IAM and STS: Keyward's declarations, and botocore's models."""
import datetime
import functools
import json
import pathlib
import re
import typing

import botocore.serialize
import botocore.loaders
import botocore.session
import botocore.validate

from support import ROOT

# The directory `models` adds these actions to botocore's models.
NOT_IN_AWS = ["AuthorizeRequest", "CreateForwardAccessSession", "CreateServiceSession",
              "GetOpenIDConnectProviderKeys", "UpdateOpenIDConnectProviderKeys"]
SESSION = botocore.session.Session()
SESSION.register_component("data_loader", botocore.loaders.create_loader())
SESSION.get_component("data_loader").search_paths.append(str(pathlib.Path(__file__).with_name("models")))


class Action(typing.NamedTuple):
    service: str
    required: list
    optional: list


def declarations():
    source = (ROOT / "crates/contract/api/src/actions/calls.rs").read_text()
    rows = re.findall(r"(iam|sts):(\w+)\(([\w ]*)\[([\w ]*)\]\)", source)
    assert len(rows) == len(re.findall(r"^ +(iam|sts):", source, re.MULTILINE))
    return {name: Action(service, required.split(), optional.split()) for service, name, required, optional in rows}


ACTIONS = declarations()


@functools.cache
def model(action):
    return SESSION.get_service_model(ACTIONS[action].service).operation_model(action)


def unsupported(action):
    """Returns the parameters that only AWS has."""
    declared = ACTIONS[action].required + ACTIONS[action].optional
    return [name for name in model(action).input_shape.members if name not in declared]


def parameters(action, request):
    """Returns a request as parameters of the Query protocol."""
    body = botocore.serialize.QuerySerializer().serialize_to_request(request, model(action))["body"]
    return {name: str(value) for name, value in body.items() if name not in ["Action", "Version"]}


def checked(action, response):
    """Asserts that a response fits the model. Returns it as boto3 would, also if it is the JSON of the gRPC API."""
    return checked_value(model(action).output_shape, response) if model(action).output_shape else {}


def checked_value(shape, value):
    if shape.type_name == "structure":
        present = {name for name in value if value[name] is not None}
        assert set(shape.required_members) <= present <= set(shape.members), shape.name
        return {name: checked_value(shape.members[name], value[name]) for name in present}
    if shape.type_name == "list":
        return [checked_value(shape.member, item) for item in value]
    if shape.name == "policyDocumentType":
        return json.loads(value) if isinstance(value, str) else value
    botocore.validate.validate_parameters(value, shape)
    # AWS's documentation of this value contradicts the model.
    values = ["Policy"] if shape.name == "PermissionsBoundaryAttachmentType" else shape.metadata.get("enum", [value])
    assert value in values
    is_text_date = shape.type_name == "timestamp" and isinstance(value, str)
    return datetime.datetime.fromisoformat(value) if is_text_date else value
