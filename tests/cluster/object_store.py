"""An S3 server that requires authentication, in the network of the hub's cluster."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from umbel_cluster.processes import until

from .two_clusters import Federation

PORT, BUCKET, SECRET = 5443, "models", "object-store"
PREPARE = """
import boto3, json, sys
known = dict(endpoint_url=sys.argv[1], region_name="us-east-1", aws_access_key_id="any", aws_secret_access_key="any")
iam, s3 = boto3.client("iam", **known), boto3.client("s3", **known)
allowed = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
iam.create_user(UserName="umbel")
iam.put_user_policy(UserName="umbel", PolicyName="models", PolicyDocument=json.dumps(allowed))
key = iam.create_access_key(UserName="umbel")["AccessKey"]
s3.create_bucket(Bucket=sys.argv[2])
print(json.dumps([key["AccessKeyId"], key["SecretAccessKey"]]))
"""
OPEN_CALLS = 4  # the calls in PREPARE; after them the store checks signatures
FETCH = """
import boto3, sys
endpoint, bucket, name, key, secret = sys.argv[1:]
known = dict(endpoint_url=endpoint, region_name="us-east-1", aws_access_key_id=key, aws_secret_access_key=secret)
sys.stdout.buffer.write(boto3.client("s3", **known).get_object(Bucket=bucket, Key=name)["Body"].read())
"""


@dataclass(frozen=True)
class Store:
    """An object store in the network of the hub's cluster, where the server's pod can reach it."""

    federation: Federation
    endpoint: str
    key: str
    secret: str

    def fetch(self, name: str) -> bytes:
        command = [sys.executable, "-c", FETCH, self.endpoint, BUCKET, name, self.key, self.secret]
        return subprocess.run(self.federation.hub.inside(command), check=True, stdout=subprocess.PIPE).stdout

    @contextmanager
    def secret_of_a_job(self, secret: str) -> Iterator[None]:
        hub = self.federation.hub
        values = {
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_ACCESS_KEY_ID": self.key,
            "AWS_SECRET_ACCESS_KEY": secret,
        }
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET}, "stringData": values}
        hub.kubectl("apply", "-f", "-", input=json.dumps(body))
        try:
            yield
        finally:
            hub.kubectl("delete", "secret", SECRET)


@contextmanager
def serving(federation: Federation, folder: Path) -> Iterator[Store]:
    hub = federation.hub
    endpoint = f"http://{hub.node_ip}:{PORT}"
    command = [sys.executable, "-m", "moto.server", "-H", hub.node_ip, "-p", str(PORT)]
    checking = os.environ | {"INITIAL_NO_AUTH_ACTION_COUNT": str(OPEN_CALLS)}
    with (folder / "store.log").open("wb") as log:
        process = hub.popen(command, env=checking, stdout=log, stderr=log)
    try:
        until(lambda: b"Running on" in (folder / "store.log").read_bytes(), "the object store", 60)
        prepare = hub.inside([sys.executable, "-c", PREPARE, endpoint, BUCKET])
        key, secret = json.loads(subprocess.run(prepare, check=True, stdout=subprocess.PIPE).stdout)
        yield Store(federation, endpoint, key, secret)
    finally:
        process.kill()
        process.wait()
