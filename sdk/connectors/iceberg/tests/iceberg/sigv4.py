"""Signs recorded requests again with botocore, and prints how many have the same signature."""

import hashlib
import json
import sys

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials


def is_valid(recorded):
    headers, body = recorded["headers"], recorded["body"].encode()
    parts = dict(part.split("=", 1) for part in headers["authorization"].removeprefix("AWS4-HMAC-SHA256 ").split(", "))
    signed = {name: headers[name] for name in parts["SignedHeaders"].split(";")}
    request = AWSRequest(recorded["method"], f"http://{headers['host']}{recorded['path']}", signed, body)
    request.context["timestamp"] = headers["x-amz-date"]
    signer = SigV4Auth(Credentials("key", "secret", "session"), "s3tables", "eu-west-1")
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    return (
        (parts["Credential"], parts["Signature"]) == (signer.scope(request), signature)
        and signed["x-amz-content-sha256"] == hashlib.sha256(body).hexdigest()
        and signed["x-amz-security-token"] == "session"
        and "host" in signed
    )


print(sum(map(is_valid, json.loads(sys.argv[1]))), "valid")
