"""An application that gets through `keyward drill app`."""

import time

import boto3  # type: ignore[import-not-found]
from botocore.config import Config  # type: ignore[import-not-found]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-not-found]
from service import serve

CONFIG = Config(connect_timeout=1, read_timeout=2, retries={"mode": "standard", "total_max_attempts": 3})
first, second = (boto3.client("kms", name, config=CONFIG) for name in ["us-east-1", "eu-west-1"])
avoid_first_until = 0.0


def store_order() -> bytes:
    global avoid_first_until
    request = {"KeyId": "alias/orders", "Plaintext": b"an order"}
    if time.monotonic() >= avoid_first_until:
        try:
            return bytes(first.encrypt(**request)["CiphertextBlob"])
        except BotoCoreError:
            # The Region does not respond. The next orders should not wait for it too.
            avoid_first_until = time.monotonic() + 5
        except ClientError as error:
            # Another Region is no way around a disabled key or a denial.
            is_throttled = error.response["Error"]["Code"] == "ThrottlingException"
            if error.response["ResponseMetadata"]["HTTPStatusCode"] < 500 and not is_throttled:
                raise
    return bytes(second.encrypt(**request)["CiphertextBlob"])


serve(store_order)
