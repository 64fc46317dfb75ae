package main

import (
	"time"

	"github.com/beanstalkd/go-beanstalk"
)

// jobWorker puts a job into its own tube, and then reserves and deletes it.
type jobWorker struct {
	tube    *beanstalk.Tube
	watched *beanstalk.TubeSet
}

func connectBeanstalk(address string) func(string) worker {
	return func(name string) worker {
		connection := must(beanstalk.Dial("tcp", address))
		return jobWorker{beanstalk.NewTube(connection, name), beanstalk.NewTubeSet(connection, name)}
	}
}

func (w jobWorker) begin() { must(w.tube.Put(make([]byte, 64), 0, 0, time.Minute)) }
func (w jobWorker) close() { check(w.tube.Conn.Close()) }

func (w jobWorker) finish() {
	id, _, err := w.watched.Reserve(time.Minute)
	check(err)
	check(w.tube.Conn.Delete(id))
}
