// Produces one record with franz-go: franz ADDRESS MECHANISM USER PASSWORD TOPIC. It trusts the CA in SSL_CERT_FILE.
package main

import (
	"context"
	"log"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func main() {
	login := scram.Auth{User: os.Args[3], Pass: os.Args[4]}
	mechanism := login.AsSha256Mechanism()
	if os.Args[2] == "SCRAM-SHA-512" {
		mechanism = login.AsSha512Mechanism()
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(os.Args[1]), kgo.DialTLS(), kgo.SASL(mechanism))
	if err == nil {
		err = client.ProduceSync(context.Background(), &kgo.Record{Topic: os.Args[5], Value: []byte("franz-go")}).FirstErr()
	}
	if err != nil {
		log.Fatal(err)
	}
}
