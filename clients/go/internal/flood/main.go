// Flood is the load of the drills in jepsen-style. Each second, it prints the numbers of calls that
// have succeeded, were refused, and have an unknown outcome. It runs until it is killed.
//
//	flood patient             256 callers, each with one call at a time, spread over many tubes
//	flood impatient RATE S …  RATE calls a second for S seconds, pair after pair; each tries three times for 0.5 s
//	flood large-jobs          4 callers, each with one job of 50 kB at a time
//	flood batches             1,000 callers, each with its own client and one batch of 100 jobs at a time
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"coterie"
	"coterie/api"
)

var done, refused, unknown, jobs atomic.Int64

func main() {
	ctx := context.Background()
	switch os.Args[1] {
	case "patient":
		repeat(connect(32), 256, func(client *coterie.Client) error { return putAlone(ctx, client) })
	case "impatient":
		clients := connect(32)
		go func() {
			for phase := range slices.Chunk(os.Args[2:], 2) {
				offer(clients, number(phase[0]), time.Duration(number(phase[1]))*time.Second, impatiently)
			}
		}()
	case "large-jobs":
		repeat(connect(4), 4, func(client *coterie.Client) error { return put(ctx, client, 50_000) })
	case "batches":
		batch := newBatch()
		repeat(connect(1_000), 1_000, func(client *coterie.Client) error {
			_, err := coterie.Call(ctx, client, batch)
			return err
		})
	default:
		log.Fatalf("unknown mode %q", os.Args[1])
	}
	for range time.Tick(time.Second) {
		fmt.Println(done.Swap(0), refused.Swap(0), unknown.Swap(0))
	}
}

// job returns a put that replaces an earlier job, so that the state does not grow.
func job(bytes int) api.PutJob {
	key := strconv.FormatInt(jobs.Add(1)%1_000, 10)
	return api.PutJob{Tube: "flood", Body: strings.Repeat("x", bytes), Key: key, Replace: true, Delay: 24 * time.Hour}
}

// An encodedBatch is encoded only once. Otherwise, the callers would time out for lack of CPU time.
type encodedBatch json.RawMessage

func newBatch() encodedBatch {
	var batch api.RunBatch
	for range 100 {
		batch.Commands = append(batch.Commands, api.Batched(job(1_000)))
	}
	encoded, err := json.Marshal(batch)
	if err != nil {
		log.Fatal(err)
	}
	return encoded
}

func (b encodedBatch) Request() (api.Request, *struct{}) {
	request, _ := api.RunBatch{}.Request()
	request.Body = json.RawMessage(b)
	return request, new(struct{})
}

func put(ctx context.Context, client *coterie.Client, bytes int) error {
	_, err := coterie.Call(ctx, client, job(bytes))
	return err
}

// putAlone measures the capacity for callers that arrive one by one, as the impatient ones do. Patient callers
// get their responses together, so with one tube, their next puts would share a request and cost much less.
// The last two digits of the key therefore choose the tube.
func putAlone(ctx context.Context, client *coterie.Client) error {
	put := job(100)
	put.Tube += "-" + put.Key[max(0, len(put.Key)-2):]
	_, err := coterie.Call(ctx, client, put)
	return err
}

func impatiently(client *coterie.Client) (err error) {
	for range 3 {
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		err = put(ctx, client, 100)
		cancel()
		if err == nil {
			break
		}
	}
	return err
}

// repeat starts callers that each wait for their last call.
func repeat(clients []*coterie.Client, callers int, call func(*coterie.Client) error) {
	for caller := range callers {
		go func() {
			for {
				count(call(clients[caller%len(clients)]))
			}
		}()
	}
}

// offer starts calls at a rate per second, however many are in progress.
func offer(clients []*coterie.Client, rate int, length time.Duration, call func(*coterie.Client) error) {
	for began, started := time.Now(), 0; time.Since(began) < length; time.Sleep(5 * time.Millisecond) {
		for due := int(time.Since(began).Seconds() * float64(rate)); started < due; started++ {
			client := clients[started%len(clients)]
			go func() { count(call(client)) }()
		}
	}
}

func count(err error) {
	var failure *coterie.Error
	switch {
	case err == nil:
		done.Add(1)
	case errors.As(err, &failure) && failure.Definite:
		refused.Add(1)
	default:
		unknown.Add(1)
	}
}

func connect(clients int) (all []*coterie.Client) {
	for range clients {
		client, err := coterie.New(coterie.Config{Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			log.Fatal(err)
		}
		all = append(all, client)
	}
	return all
}

func number(text string) int {
	value, err := strconv.Atoi(text)
	if err != nil {
		log.Fatal(err)
	}
	return value
}
