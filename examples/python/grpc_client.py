"""Appends a record over gRPC if the stream `orders` is empty, then prints the stream.

Generate the client code first, as described in examples/README.md.
"""

import os

import grpc
from google.rpc import status_pb2

from duramen.v1 import error_pb2, log_pb2, log_pb2_grpc, types_pb2

NODE = os.environ.get("DURAMEN_ENDPOINT", "http://127.0.0.1:7700")


def print_error(failure: grpc.RpcError) -> None:
    """Prints Duramen's error code and the stream's tail, which are in the status details."""
    details = dict(failure.trailing_metadata()).get("grpc-status-details-bin")
    if details is None:
        raise failure  # The error did not come from a node.
    error = error_pb2.Error()
    status_pb2.Status.FromString(details).details[0].Unpack(error)
    print(error.code, error.tail)


def main() -> None:
    log = log_pb2_grpc.LogStub(grpc.insecure_channel(NODE.removeprefix("http://")))
    records = types_pb2.Records(records=[types_pb2.Record(value=b"2 books")])
    try:
        log.Append(log_pb2.AppendRequest(stream="orders", records=records, match_offset=0), timeout=30)
    except grpc.RpcError as failure:
        print_error(failure)

    # Without this format, the responses would contain encoded Kafka batches.
    for response in log.Read(log_pb2.ReadRequest(stream="orders", format=log_pb2.READ_FORMAT_RECORDS)):
        for record in response.records:
            print(record.offset, record.value.decode())


if __name__ == "__main__":
    main()
