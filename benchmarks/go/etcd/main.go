// The load generator for etcd. Each worker has its own lease.
package main

import (
	"context"

	"coterie/benchmarks/load"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// The workers of one client of etcd share its gRPC connection.
func connectGRPC(address string) load.Client {
	ctx := context.Background()
	client := load.Must(clientv3.New(clientv3.Config{Endpoints: []string{address}}))
	return func(name string) load.Worker {
		session := load.Must(concurrency.NewSession(client))
		var mutex *concurrency.Mutex
		acquire := func() {
			mutex = concurrency.NewMutex(session, load.LockName(name))
			load.Check(mutex.Lock(ctx))
		}
		worker := load.Worker{Close: func() { load.Check(session.Close()) }}
		switch load.Plan.Work {
		case "keepalive":
			// KeepAliveOnce would open a stream for each renewal, which costs etcd more.
			stream := load.Must(etcdserverpb.NewLeaseClient(client.ActiveConnection()).LeaseKeepAlive(ctx))
			worker.Begin = func() {
				load.Check(stream.Send(&etcdserverpb.LeaseKeepAliveRequest{ID: int64(session.Lease())}))
				load.Must(stream.Recv())
			}
		case "read":
			acquire()
			worker.Begin = func() { load.Must(client.Get(ctx, mutex.Key())) }
		default:
			worker.Begin = acquire
			worker.Finish = func() { load.Check(mutex.Unlock(ctx)) }
		}
		return worker
	}
}

// fields has the fields of all requests and responses of the gateway that a worker needs.
type fields struct {
	TTL   string `json:"TTL,omitempty"`
	ID    string `json:"ID,omitempty"`
	Lease string `json:"lease,omitempty"`
	Name  []byte `json:"name,omitempty"`
	Key   []byte `json:"key,omitempty"`
}

// Each worker has its own connection to the JSON gateway, and uses the lock service.
func connectHTTP(address string) load.Client {
	return func(name string) load.Worker {
		connection := load.NewHTTP(address)
		post := func(path string, body fields) (result fields) {
			connection.Call("POST", path, "", body, &result)
			return result
		}
		lease := post("/v3/lease/grant", fields{TTL: "600"}).ID
		var held fields
		return load.Worker{
			Begin: func() {
				held = post("/v3/lock/lock", fields{Name: []byte(load.LockName(name)), Lease: lease})
			},
			Finish: func() { post("/v3/lock/unlock", held) },
			Close:  func() { post("/v3/lease/revoke", fields{ID: lease}) },
		}
	}
}

// hold acquires a lock with a new client, and with the default TTL of Coterie.
func hold(ctx context.Context, name string) (context.Context, error) {
	client := load.Must(clientv3.New(clientv3.Config{Endpoints: load.Addresses()}))
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return nil, err
	}
	return session.Ctx(), concurrency.NewMutex(session, name).Lock(ctx)
}

func outage() {
	client := load.Must(clientv3.New(clientv3.Config{Endpoints: load.Addresses(), Logger: zap.NewNop()}))
	session := load.Must(concurrency.NewSession(client))
	load.Outage(func(ctx context.Context, name string) (func(), error) {
		mutex := concurrency.NewMutex(session, name)
		return func() { mutex.Unlock(ctx) }, mutex.Lock(ctx)
	})
}

func main() {
	load.ReadPlan()
	switch load.Plan.Work {
	case "hold":
		load.Hold(hold)
	case "outage":
		outage()
	default:
		load.Run(map[string]func(string) load.Client{"etcd-grpc": connectGRPC, "etcd-http": connectHTTP})
	}
}
