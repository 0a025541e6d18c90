// Appends each line of orders.txt to the stream `orders` exactly once.
//
// It is safe to kill this producer and run it again. It keeps its id and its next sequence number in the
// file `producer`, and the node discards any batch that it already has.
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"
)

var (
	node    = cmp.Or(os.Getenv("DURAMEN_ENDPOINT"), "http://127.0.0.1:7700")
	records = node + "/v1/tenants/default/streams/orders/records"
)

type record struct {
	Value string `json:"value"`
}

// reply holds the response fields that this producer uses. Absent fields stay zero.
type reply struct {
	ProducerID uint64 `json:"producer_id"`
	Error      struct {
		Code, Message    string
		Retryable        bool
		ExpectedSequence int `json:"expected_sequence"`
	}
}

var client = http.Client{Timeout: 30 * time.Second}

// post sends the request until it succeeds or fails with an error that is not retryable.
func post(url string, body any) reply {
	text, err := json.Marshal(body)
	check(err)
	for ; ; time.Sleep(time.Second) {
		response, err := client.Post(url, "application/json", bytes.NewReader(text))
		if err != nil {
			log.Print("retrying: ", err)
			continue
		}
		var result reply
		err = json.NewDecoder(response.Body).Decode(&result)
		response.Body.Close()
		if err == nil && (response.StatusCode < 300 || result.Error.Code != "" && !result.Error.Retryable) {
			return result
		}
	}
}

// save replaces the state file atomically.
func save(producer uint64, sent int) {
	file, err := os.Create("producer.new")
	check(err)
	_, err = fmt.Fprint(file, producer, " ", sent)
	check(err)
	check(file.Sync())
	check(file.Close())
	check(os.Rename("producer.new", "producer"))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	var producer uint64
	var sent int
	saved, err := os.ReadFile("producer")
	if errors.Is(err, fs.ErrNotExist) {
		producer = post(node+"/v1/producers", nil).ProducerID
		save(producer, sent)
	} else {
		check(err)
		_, err = fmt.Sscan(string(saved), &producer, &sent)
		check(err)
	}

	file, err := os.ReadFile("orders.txt")
	check(err)
	lines := slices.Collect(strings.Lines(string(file)))
	for sent < len(lines) {
		var batch []record
		for _, line := range lines[sent:min(sent+100, len(lines))] {
			batch = append(batch, record{strings.TrimRight(line, "\r\n")})
		}
		// The format is id:epoch:sequence. The sequence is the number of lines sent so far.
		url := fmt.Sprintf("%s?producer=%d:0:%d", records, producer, sent)
		result := post(url, map[string]any{"records": batch})
		switch result.Error.Code {
		case "":
			sent += len(batch)
		case "out_of_order_sequence":
			// The saved sequence number is stale, because the last run stopped before saving it.
			sent = result.Error.ExpectedSequence
		default:
			log.Fatal(result.Error.Message)
		}
		save(producer, sent)
	}
	fmt.Println("the stream has", sent, "lines")
}
