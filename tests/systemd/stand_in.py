#!/usr/bin/python3 -IS
"""Installed on an instance under the name of each program that needs AWS. Passes its command line to ec2.py, which responds."""

import json
import os
import socket
import sys

with socket.socket(socket.AF_UNIX) as connection:
    connection.connect("/srv/stand-in.socket")
    connection.sendall(json.dumps([os.path.basename(sys.argv[0]), *sys.argv[1:]]).encode() + b"\n")
    succeeded, output = json.load(connection.makefile())
if not succeeded:
    sys.exit(output)
print(output)
