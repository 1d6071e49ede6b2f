"""Measures the access review of a large account. Fails if the target is missed."""

import argparse
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import s3_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

KEYS, USERS, TEAMS = 10_000, 1000, 50
IAM = f"arn:aws:iam::{support.ACCOUNT}"


def policy(*statements: dict[str, Any]) -> str:
    allowed = [{"Effect": "Allow", "Resource": "*"} | statement for statement in statements]
    return json.dumps({"Version": "2012-10-17", "Statement": allowed})


def fill(user: Any) -> None:
    iam, kms = user.client("iam", retries={"max_attempts": 20}), user.kms
    for number in range(USERS):
        team = {"StringEquals": {"aws:ResourceTag/team": str(number % TEAMS)}}
        iam.create_user(UserName=(name := f"u{number}"))
        own = policy({"Action": "kms:Encrypt"}, {"Action": "kms:*", "Condition": team})
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=own)

    def create(number: int) -> None:
        reader = {"Action": "kms:Decrypt", "Principal": {"AWS": f"{IAM}:user/u{number * 7 % USERS}"}}
        own = policy({"Action": "kms:*", "Principal": {"AWS": f"{IAM}:root"}}, reader)
        key = kms.create_key(Policy=own, Tags=[{"TagKey": "team", "TagValue": str(number % TEAMS)}])
        kms.encrypt(KeyId=key["KeyMetadata"]["KeyId"], Plaintext=b"x")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(create, range(KEYS)))


def measure(regions: Any) -> list[bool]:
    def seconds(*arguments: Any) -> float:
        began = time.monotonic()
        regions.keyward(*arguments)
        return time.monotonic() - began

    files = [regions.data / f"review.{kind}" for kind in ["csv", "html"]]
    took, listing = seconds("audit", "review", *(f"--save={file}" for file in files)), seconds("key", "list", "--long")
    assert files[0].read_text().count("\nkey,") == KEYS
    return [
        report("`audit review`, with both files", f"{took:.1f} s; {took / listing:.0f} x", "60 s", took <= 60),
        *(report(file.name, f"{file.stat().st_size / 1e6:.0f} MB") for file in files),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(os.path.abspath(parser.parse_args().keyward), "--s3", names=[support.REGION]) as regions:
        fill(s3_support.User(regions))
        met = measure(regions)
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
