"""Runs moto as a KMS that checks signatures and IAM policies. Prints one line of JSON with two keys and two users' variables."""

import json
import logging
import os
import threading

os.environ |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_ACCESS_KEY_ID": "setup", "AWS_SECRET_ACCESS_KEY": "setup"}

import boto3
from moto import settings
from moto.server import ThreadedMotoServer

logging.disable()
server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
server.start()
endpoint = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
kms, iam = (boto3.client(service, "eu-west-1", endpoint_url=endpoint) for service in ("kms", "iam"))


def create_user(name, *actions):
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": "*"}]}
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="kms", PolicyDocument=json.dumps(policy))
    credentials = iam.create_access_key(UserName=name)["AccessKey"]
    return {"AWS_ACCESS_KEY_ID": credentials["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": credentials["SecretAccessKey"]}


keys = ["aws-kms:" + kms.create_key()["KeyMetadata"]["Arn"] for _ in range(2)]
users = [create_user("node", "kms:Encrypt", "kms:Decrypt"), create_user("encrypt-only", "kms:Encrypt")]
settings.INITIAL_NO_AUTH_ACTION_COUNT = 0

variables = {
    "AWS_ENDPOINT_URL_KMS": endpoint,
    "AWS_EC2_METADATA_DISABLED": "true",
    # The client must take the region from the key's ARN instead.
    "AWS_REGION": "us-east-1",
}
print(json.dumps([keys, *(user | variables for user in users)]), flush=True)
threading.Event().wait()
