"""AWS's API model of KMS."""
import json

from support import ROOT

MODEL = json.loads((ROOT / "crates/contract/api/aws/kms-2014-11-01.json").read_text())
OPERATIONS, SHAPES = MODEL["operations"], MODEL["shapes"]
ENUMS = {name: shape["enum"] for name, shape in SHAPES.items() if "enum" in shape}


def members(operation):
    """Returns the shape name of each input member."""
    shape = SHAPES[OPERATIONS[operation]["input"]["shape"]]
    return {name: member["shape"] for name, member in shape["members"].items()}


def required(operation):
    return SHAPES[OPERATIONS[operation]["input"]["shape"]].get("required", [])


def errors(operation):
    """Returns the declared errors, without the suffix `Exception`."""
    return [error["shape"].removesuffix("Exception") for error in OPERATIONS[operation]["errors"]]


def enum_values(name, value):
    """Yields (enum, value) for each enum value inside a value of the named shape."""
    shape = SHAPES[name]
    if name in ENUMS:
        yield name, value
    elif shape["type"] == "list":
        for item in value:
            yield from enum_values(shape["member"]["shape"], item)
    elif shape["type"] == "structure":
        for member in value.keys() & shape["members"].keys():
            yield from enum_values(shape["members"][member]["shape"], value[member])
