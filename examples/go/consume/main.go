// Tails the stream `orders` and commits its progress to the cursor `billing`.
//
// Delivery is at least once: after a crash, the records since the last commit are processed again.
package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

// The node sends a heartbeat every 10 s, so a longer silence means that the connection is dead.
const readTimeout = 30 * time.Second

var (
	node   = cmp.Or(os.Getenv("DURAMEN_ENDPOINT"), "http://127.0.0.1:7700")
	orders = node + "/v1/tenants/default/streams/orders"
	cursor = orders + "/cursors/billing"
)

// With these headers from the last read, the node rejects an offset that a restore has made invalid.
const streamIDHeader = "duramen-stream-id"
const streamEpochHeader = "duramen-stream-epoch"

var streamID, streamEpoch string

type record struct {
	Offset uint64
	Value  string
}

func process(record record) {
	fmt.Println("billed", record.Offset, record.Value)
}

func commit(ctx context.Context, offset uint64) error {
	body := strings.NewReader(fmt.Sprintf(`{"offset": %d}`, offset))
	request, err := http.NewRequestWithContext(ctx, "PUT", cursor, body)
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set(streamIDHeader, streamID)
	request.Header.Set(streamEpochHeader, streamEpoch)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= 300 {
		return fmt.Errorf("failed to commit the cursor: %s", response.Status)
	}
	return nil
}

var (
	start           = "cursor:billing"
	done, committed uint64
	lastCommit      = time.Now()
)

// follow processes server-sent events until the connection closes.
func follow() error {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	watchdog := time.AfterFunc(readTimeout, cancel)
	defer watchdog.Stop()
	request, err := http.NewRequestWithContext(ctx, "GET", orders+"/records?follow=true&from="+start, nil)
	if err != nil {
		return err
	}
	request.Header.Set(streamIDHeader, streamID)
	request.Header.Set(streamEpochHeader, streamEpoch)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	lines := bufio.NewReader(response.Body)
	if response.StatusCode != http.StatusOK {
		var failure struct {
			Error struct {
				Code, Message string
				Retryable     bool
			}
		}
		err := json.NewDecoder(lines).Decode(&failure)
		if failure.Error.Code == "unknown_cursor" {
			// The cursor does not exist until the first commit.
			start = "earliest"
			return nil
		}
		if failure.Error.Code != "" && !failure.Error.Retryable {
			log.Fatal(failure.Error.Message)
		}
		return errors.Join(errors.New(response.Status+" "+failure.Error.Message), err)
	}
	streamID = response.Header.Get(streamIDHeader)
	streamEpoch = response.Header.Get(streamEpochHeader)
	if skipped := response.Header.Get("duramen-skipped-records"); skipped != "" {
		log.Print("records that were trimmed before they were read: ", skipped)
	}
	for event := ""; ; {
		line, err := lines.ReadBytes('\n')
		if err != nil {
			return err
		}
		watchdog.Reset(readTimeout)
		name, text, _ := bytes.Cut(bytes.TrimSpace(line), []byte(": "))
		switch {
		case string(name) == "event":
			event = string(text)
		case string(name) == "data" && event == "record":
			var next record
			if err := json.Unmarshal(text, &next); err != nil {
				return err
			}
			process(next)
			done = next.Offset + 1
			start = fmt.Sprint(done)
		case string(name) == "data" && event == "error":
			log.Print(string(text))
		}
		// Each commit is a disk write, so commit at most once a second.
		if done != committed && time.Since(lastCommit) >= time.Second {
			if err := commit(ctx, done); err != nil {
				return err
			}
			committed, lastCommit = done, time.Now()
		}
	}
}

func main() {
	for {
		if err := follow(); err != nil {
			log.Print("reconnecting: ", err)
			time.Sleep(time.Second)
		}
	}
}
