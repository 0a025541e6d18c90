// Appends two records to the stream `orders`, then prints the records of the last 15 minutes.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

var (
	node   = cmp.Or(os.Getenv("DURAMEN_ENDPOINT"), "http://127.0.0.1:7700")
	orders = node + "/v1/tenants/default/streams/orders"
	client = http.Client{Timeout: 30 * time.Second}
)

// call sends a request and decodes the JSON response into result.
func call(method, url, body string, result any) {
	request, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		log.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := client.Do(request)
	if err != nil {
		log.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode >= 300 {
		log.Fatal(response.Status, err, string(text))
	}
	if err := json.Unmarshal(text, result); err != nil {
		log.Fatal(err)
	}
}

func main() {
	var appended struct {
		FirstOffset uint64 `json:"first_offset"`
	}
	body := `{"records": [{"key": "ada", "value": "2 books"}, {"key": "bob", "value": "1 pen"}]}`
	call("POST", orders+"/records", body, &appended)
	fmt.Println("appended from offset", appended.FirstOffset)

	// Read page by page until the next offset reaches the tail.
	for start := "-15m"; ; {
		var page struct {
			Records []struct {
				Offset     uint64
				Key, Value string
			}
			NextOffset uint64 `json:"next_offset"`
			Tail       uint64
		}
		call("GET", orders+"/records?from="+start, "", &page)
		for _, record := range page.Records {
			fmt.Println(record.Offset, record.Key, record.Value)
		}
		if page.NextOffset == page.Tail {
			break
		}
		start = fmt.Sprint(page.NextOffset)
	}
}
