"""An application with six planted weaknesses, for `keyward drill app`."""

import functools

import boto3  # type: ignore[import-not-found]
from botocore.config import Config  # type: ignore[import-not-found]
from botocore.exceptions import ClientError  # type: ignore[import-not-found]
from service import serve

# 1. It does not retry a server's error. 2. It keeps the default timeout of a minute. 3. It knows one Region.
kms = boto3.client("kms", config=Config(retries={"total_max_attempts": 1}))


# 4. It keeps a data key for ever. 5. That key has no replica.
@functools.cache
def session_key() -> bytes:
    return bytes(kms.generate_data_key(KeyId="alias/sessions", KeySpec="AES_256")["Plaintext"])


def store_order() -> bytes:
    session_key()
    # 6. It answers throttling with more calls.
    for _ in range(20):
        try:
            return bytes(kms.encrypt(KeyId="alias/orders", Plaintext=b"an order")["CiphertextBlob"])
        except ClientError as error:
            if error.response["Error"]["Code"] != "ThrottlingException":
                raise
    raise TimeoutError("KMS is busy")


serve(store_order)
