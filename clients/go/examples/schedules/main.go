// Create a schedule.
package main

import (
	"context"
	"fmt"
	"log"

	"coterie"
	"coterie/api"
)

func main() {
	client, err := coterie.New(coterie.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	set, err := coterie.Call(context.Background(), client, api.SetSchedule{
		Name: "weekly", Cron: "0 6 * * MON", Timezone: "Europe/Berlin",
		Job: api.ScheduleJob{Tube: "reports", Body: "sales"},
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(set.Result)
}
