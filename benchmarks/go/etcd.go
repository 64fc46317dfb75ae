package main

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

// etcdWorker uses the lock of etcd's own client. The workers of a node share one gRPC connection.
type etcdWorker struct {
	session *concurrency.Session
	mutex   *concurrency.Mutex
}

func connectEtcd(address string) func(string) worker {
	client := must(clientv3.New(clientv3.Config{Endpoints: []string{address}}))
	return func(name string) worker {
		session := must(concurrency.NewSession(client))
		return etcdWorker{session, concurrency.NewMutex(session, name)}
	}
}

func (w etcdWorker) begin()  { check(w.mutex.Lock(context.Background())) }
func (w etcdWorker) finish() { check(w.mutex.Unlock(context.Background())) }
func (w etcdWorker) close()  { check(w.session.Close()) }
