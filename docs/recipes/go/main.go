// Acquire a lock with a client that oapi-codegen has generated.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
)

func main() {
	ctx := context.Background()
	client := must(NewClientWithResponses(os.Args[1]))

	opened := must(client.OpenSessionWithResponse(ctx, nil, OpenSessionBody{Ttl: "1m"}))
	if opened.JSON201 == nil {
		log.Fatalf("no session: %s", opened.Body)
	}
	session := opened.JSON201.Session
	// Closing the session releases the lock.
	defer client.CloseSessionWithResponse(ctx, opened.JSON201.Id, nil, CloseSession{Session: session})

	lock := must(client.AcquireLockWithResponse(ctx, "orders", nil, AcquireLockBody{Session: &session}))
	if lock.JSON200 == nil {
		fmt.Printf("refused: %s", lock.Body)
		return
	}
	var token int64 = lock.JSON200.Token
	fmt.Println("held with token", token)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
