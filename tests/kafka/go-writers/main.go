// Starts a Sarama producer and a kafka-go writer with their default metadata settings, and sends one record with each:
// go-writers ADDRESSES TOPIC. It then prints the topics that Sarama lists, and whether kafka-go can list all partitions.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	addresses, topic := strings.Split(os.Args[1], ","), os.Args[2]

	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	client := must(sarama.NewClient(addresses, config))
	message := &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder("sarama")}
	if _, _, err := must(sarama.NewSyncProducerFromClient(client)).SendMessage(message); err != nil {
		log.Fatal(err)
	}

	writer := kafka.Writer{Addr: kafka.TCP(addresses...), Topic: topic, RequiredAcks: kafka.RequireAll}
	if err := writer.WriteMessages(context.Background(), kafka.Message{Value: []byte("kafka-go")}); err != nil {
		log.Fatal(err)
	}

	for _, name := range must(client.Topics()) {
		fmt.Println(name)
	}
	_, err := must(kafka.Dial("tcp", addresses[0])).ReadPartitions()
	fmt.Println("kafka-go has a list:", err == nil)
}
