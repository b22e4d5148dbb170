"""Fences an object in S3 by hand. This code is only tested with an emulator of S3.

Conditional writes make your read and your write one atomic step, so read only inside ``change``,
which may run more than once. The token is in the content, because S3's ETag ignores metadata, and
the id in ``write`` recognizes a write that boto3 has repeated after a lost reply.
"""

import json
import uuid
from collections.abc import Callable
from typing import Any

import boto3  # type: ignore[import-untyped]
from botocore.exceptions import ClientError  # type: ignore[import-untyped]

s3 = boto3.client("s3")


def update(bucket: str, key: str, change: Callable[[Any], Any], token: int) -> bool:
    """Stores change(data), or change(None) at first. Returns false if a newer holder was here."""
    write = uuid.uuid4().hex
    while True:
        try:
            found = s3.get_object(Bucket=bucket, Key=key)
            stored, condition = json.load(found["Body"]), {"IfMatch": found["ETag"]}
        except s3.exceptions.NoSuchKey:
            stored, condition = {"fence": 0, "data": None}, {"IfNoneMatch": "*"}
        if stored["fence"] > token:
            return False
        if stored.get("write") == write:
            return True
        body = json.dumps({"fence": token, "write": write, "data": change(stored["data"])})
        try:
            s3.put_object(Bucket=bucket, Key=key, Body=body, **condition)
            return True
        except ClientError as error:  # another writer came first: read again
            if error.response["Error"]["Code"] not in {
                "PreconditionFailed",
                "ConditionalRequestConflict",
            }:
                raise
