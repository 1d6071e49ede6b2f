"""Made-up CloudTrail events."""

import json
import time
import uuid
from collections.abc import Iterable
from pathlib import Path
from typing import Any

ACCOUNT = "111122223333"
START = 1_793_620_800  # 2026-11-02T12:00:00Z
Event = dict[str, Any]


def event(second: int, role: str = "app", name: str = "Decrypt", **members: Any) -> Event:
    issuer = {"type": "Role", "arn": f"arn:aws:iam::{ACCOUNT}:role/{role}", "accountId": ACCOUNT, "userName": role}
    return {
        "eventVersion": "1.11",
        "userIdentity": {
            "type": "AssumedRole",
            "principalId": "AROAEXAMPLEEXAMPLE:pod",
            "arn": f"arn:aws:sts::{ACCOUNT}:assumed-role/{role}/pod",
            "accountId": ACCOUNT,
            "sessionContext": {
                "sessionIssuer": issuer,
                "attributes": {"creationDate": "2026-11-02T11:00:00Z", "mfaAuthenticated": "false"},
            },
        },
        "eventTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(START + second)),
        "eventSource": "kms.amazonaws.com",
        "eventName": name,
        "awsRegion": "us-east-1",
        "sourceIPAddress": "192.0.2.1",
        "userAgent": "Boto3/1.45.8 md/Botocore#1.45.8 ua/2.1 os/linux#6.1 md/arch#x86_64 lang/python#3.12",
        "requestParameters": {"encryptionAlgorithm": "SYMMETRIC_DEFAULT", "encryptionContext": {"table": role}},
        "responseElements": None,
        "requestID": str(uuid.uuid4()),
        "eventID": str(uuid.uuid4()),
        "readOnly": True,
        "resources": [
            {
                "accountId": ACCOUNT,
                "type": "AWS::KMS::Key",
                "ARN": f"arn:aws:kms:us-east-1:{ACCOUNT}:key/{uuid.UUID(int=1)}",
            }
        ],
        "eventType": "AwsApiCall",
        "recipientAccountId": ACCOUNT,
        "eventCategory": "Management",
        "tlsDetails": {"tlsVersion": "TLSv1.3", "cipherSuite": "TLS_AES_256_GCM_SHA384"},
        **members,
    }


def calls(rates: Iterable[int], **members: Any) -> list[Event]:
    """Returns that many events for each second."""
    return [event(second, **members) for second, rate in enumerate(rates) for _ in range(rate)]


def write(path: Path, events: list[Event]) -> Path:
    path.write_text(json.dumps({"Records": events}))
    return path
