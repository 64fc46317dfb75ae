// Do some work under a lock.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"coterie"
)

func main() {
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	lock, err := client.Lock(context.Background(), "orders", coterie.MaxWait(30*time.Second))
	if err != nil {
		log.Fatal(err)
	}
	// Work under lock.Context(), which is cancelled if the lock is lost.
	fmt.Println("working with fencing token", lock.Token())
	if err := lock.Release(); err != nil {
		log.Fatal(err)
	}
}
