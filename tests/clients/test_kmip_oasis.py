"""Replays OASIS's test cases for KMIP 1.4. They are not open source, so OASIS_KMIP_CASES names their directory."""

import datetime
import os
import pathlib
import re
import time
from xml.etree import ElementTree

import pytest
from history_support import Site
from kmip.core import enums
from kmip_support import BOOLEAN, BYTES, DATE, ENUMERATION, INTEGER, STRUCTURE, TEXT, Client, item, split
from support import REGION, Regions

pytestmark = pytest.mark.integration

KINDS = {"Integer": INTEGER, "Enumeration": ENUMERATION, "Boolean": BOOLEAN, "TextString": TEXT}
KINDS |= {"ByteString": BYTES, "DateTime": DATE, "Interval": 10, "Structure": STRUCTURE}
# The departures that docs/reference/kmip.md lists.
ABSENT = {"Fresh", "Lease Time"}
NOT_OFFERED = {("Operation", "Check"), ("ObjectType", "Template")}
# Each server has its own.
FREE = {"TimeStamp", "ResultMessage", "VendorIdentification", "ServerInformation"}
ENUMERATIONS = {"AlternativeNameType": "NameType"}
SPELLINGS = {"DES3": "TRIPLE_DES", "OpaqueObject": "OPAQUE_DATA"}


def plain(text):
    return re.sub("[ _]", "", text).upper()


def number(members, text):
    return next(it.value for it in members if plain(it.name) == plain(SPELLINGS.get(text, text)))


TAGS = {plain(it.name): it.value for it in enums.Tags}


class Replay:
    def __init__(self):
        self.case, self.variables, self.is_generated, self.has_random_iv = "", {}, False, False

    def value(self, element, attribute):
        """Returns the bytes of an element. `attribute` is the name that precedes an AttributeValue."""
        text, kind = element.get("value"), KINDS[element.get("type", "Structure")]
        if kind == STRUCTURE:
            return b"".join(self.encode(it, name_in(element)) for it in element)
        if text and text in self.variables:
            return self.variables[text]
        if kind == DATE:
            relative = text.startswith("$NOW") and int(time.time()) + int(text[4:] or 0)
            return (relative or int(datetime.datetime.fromisoformat(text).timestamp())).to_bytes(8)
        if kind in {TEXT, BYTES, BOOLEAN}:
            return {TEXT: str.encode, BYTES: bytes.fromhex, BOOLEAN: lambda it: (it == "true").to_bytes(8)}[kind](text)
        if re.fullmatch("[0-9]+|0x[0-9a-fA-F]+", text):
            return int(text, 0).to_bytes(4)
        members = attribute.replace(" ", "") if element.tag == "AttributeValue" else element.tag
        members = getattr(enums, ENUMERATIONS.get(members, members))
        return sum(number(members, it) for it in text.split()).to_bytes(4)

    def encode(self, element, attribute=None):
        return item(TAGS[plain(element.tag)], KINDS[element.get("type", "Structure")], self.value(element, attribute))

    def compare(self, expected, found, attribute=None, operation=None):
        """Compares an element with the tag, the type and the bytes of an item."""
        (tag, kind, value), text = found, expected.get("value", "")
        assert (tag, kind) == (TAGS[plain(expected.tag)], KINDS[expected.get("type", "Structure")]), expected.tag
        is_random = self.is_generated and expected.tag in {"KeyMaterial", "DigestValue"}
        if expected.tag in FREE or attribute == "Random Number Generator" and expected.tag == "AttributeValue":
            return
        if is_random or self.has_random_iv and expected.tag in {"Data", "IVCounterNonce"} and text[:1] != "$":
            assert len(value) == len(text) // 2
            self.variables[{"Data": "$DATA_0", "IVCounterNonce": "$IV_COUNTER_NONCE"}.get(expected.tag)] = value
        elif kind == STRUCTURE:
            self.compare_fields(expected, list(split(value)), operation)
        elif text.startswith("$NOW"):
            assert abs(int.from_bytes(value) - time.time() - int(text[4:] or 0)) < 600
        elif text.startswith("$") and text not in self.variables:
            self.variables[text] = value
        else:
            assert value == self.value(expected, attribute), (expected.tag, attribute, text)

    def compare_fields(self, expected, found, operation):
        fields, named = list(expected), expected.find("Operation")
        if expected.tag == "ResponsePayload" and operation == "Query":
            for it in fields:
                if it.tag not in FREE and (it.tag, it.get("value")) not in NOT_OFFERED:
                    assert next(split(self.encode(it))) in found, it.get("value")
            return
        if expected.tag == "ResponsePayload" and operation in {"GetAttributes", "GetAttributeList"}:
            # Their order is free.
            fields = sorted((it for it in fields if name_in(it) not in ABSENT), key=name_in)
            found = sorted((it for it in found if found_name(it) not in self.unlisted(fields)), key=found_name)
            assert [*map(name_in, fields)] == [*map(found_name, found)]
        assert len(fields) == len(found), (expected.tag, [it.tag for it in fields], found)
        for one, other in zip(fields, found, strict=True):
            self.compare(one, other, name_in(expected), operation if named is None else named.get("value"))

    def unlisted(self, fields):
        """TL-M-3 lists these attributes, and then does not expect them among all attributes."""
        optional = {"Sensitive", "Always Sensitive", "Extractable", "Never Extractable"}
        return optional - {*map(name_in, fields)} if self.case.startswith("TL-M-3") else set()

    def run(self, file, kmip):
        self.case, messages = file.name, list(ElementTree.parse(file).getroot())
        text = file.read_text()
        self.is_generated = 'value="Register"' not in text and not file.name.startswith("SASED")
        for sent, expected in zip(messages[::2], messages[1::2], strict=True):
            is_encrypt = sent.find(".//Operation").get("value") == "Encrypt"
            self.has_random_iv = is_encrypt and sent.find(".//IVCounterNonce") is None and "RandomIV" in text
            self.compare(expected, next(split(kmip.exchange(self.encode(sent)))))


def name_in(element):
    """Returns the name of an Attribute, or the text of an AttributeName."""
    named = element if element.tag == "AttributeName" else element.find("AttributeName")
    return "" if named is None else named.get("value")


def found_name(found):
    tag, _, value = found
    if tag == enums.Tags.ATTRIBUTE.value:
        return found_name(next(split(value)))
    return value.decode() if tag == enums.Tags.ATTRIBUTE_NAME.value else ""


def test_all_cases_that_need_no_ecb(binary):
    if "OASIS_KMIP_CASES" not in os.environ:
        pytest.skip("set OASIS_KMIP_CASES to a directory with the mandatory cases of KMIP 1.4")
    files = sorted(
        it for it in pathlib.Path(os.environ["OASIS_KMIP_CASES"]).glob("*.xml") if "ECB" not in it.read_text()
    )
    assert len(files) == 32
    with Regions(binary, "--kmip", names=[REGION]) as regions:
        kmip, failures = Client(Site(regions, REGION)).connect(), []
        for file in files:
            try:
                Replay().run(file, kmip)
            except AssertionError as error:
                failures.append(f"{file.name}: {error}")
        assert not failures, "\n".join(failures)
