// The load generator for the protocol of beanstalkd.
package main

import (
	"time"

	"coterie/benchmarks/load"

	"github.com/beanstalkd/go-beanstalk"
)

// Each worker puts a job into its own tube, and then reserves and deletes it.
func connect(address string) load.Client {
	return func(name string) load.Worker {
		connection := load.Must(beanstalk.Dial("tcp", address))
		tube, watched := beanstalk.NewTube(connection, name), beanstalk.NewTubeSet(connection, name)
		return load.Worker{
			Begin: func() { load.Must(tube.Put(make([]byte, 64), 0, 0, time.Minute)) },
			Finish: func() {
				id, _, err := watched.Reserve(time.Minute)
				load.Check(err)
				load.Check(connection.Delete(id))
			},
			Close: func() { load.Check(connection.Close()) },
		}
	}
}

func main() {
	load.ReadPlan()
	load.Run(map[string]func(string) load.Client{"beanstalk": connect})
}
