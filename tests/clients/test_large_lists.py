"""Lists of IAM whose items have the largest size."""

from parity.access import allow, trust
from support import REGION, Regions
from test_access_commands import Person
from test_key_access import person_with


def test_large_roles_come_in_small_pages(binary):
    with Regions(binary, names=[REGION]) as regions:
        dev, names = Person(regions, regions.env[REGION]), [f"large-{number:02}" for number in range(80)]
        iam = dev.aws("iam", dev(f"access-key create {person_with(dev, allow('iam:*')).arn}"))
        for name in names:
            iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust({"AWS": dev.arn}) + "\n" * 30_000)
        pages = [page["Roles"] for page in iam.get_paginator("list_roles").paginate(MaxItems=1000)]
        assert [role["RoleName"] for page in pages for role in page] == names
        assert max(map(len, pages)) < 20
        assert names[-1] in dev.run("role list").stdout
