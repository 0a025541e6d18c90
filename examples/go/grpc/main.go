// Appends a record over gRPC if the stream `orders` is empty, then prints the stream.
//
// Generate the client code first, as described in examples/README.md.
package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"

	"example.com/orders/duramen/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

func main() {
	node := cmp.Or(os.Getenv("DURAMEN_ENDPOINT"), "http://127.0.0.1:7700")
	address := strings.TrimPrefix(node, "http://")
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	client, ctx := duramenv1.NewLogClient(connection), context.Background()
	records := &duramenv1.Records{Records: []*duramenv1.Record{{Value: []byte("2 books")}}}
	_, err = client.Append(ctx, &duramenv1.AppendRequest{
		Stream:      "orders",
		Payload:     &duramenv1.AppendRequest_Records{Records: records},
		MatchOffset: new(uint64),
	})
	// Duramen's error code and offsets are in the status details.
	for _, detail := range status.Convert(err).Details() {
		if failure, ok := detail.(*duramenv1.Error); ok {
			fmt.Println(failure.Code, failure.GetTail())
		}
	}

	// Without this format, the responses would contain encoded Kafka batches.
	read, err := client.Read(ctx, &duramenv1.ReadRequest{
		Stream: "orders",
		Format: duramenv1.ReadFormat_READ_FORMAT_RECORDS,
	})
	if err != nil {
		log.Fatal(err)
	}
	for {
		response, err := read.Recv()
		if err == io.EOF {
			break
		} else if err != nil {
			log.Fatal(err)
		}
		for _, record := range response.Records {
			fmt.Println(record.Offset, string(record.Value))
		}
	}
}
