// A lock with a fencing token: processes take turns to write a report in three steps.
//
// Copy this file to an empty directory. While `quorate demo` runs, in two terminals:
//
//	go mod init example && go get go.etcd.io/etcd/client/v3@v3.7.1 && go mod tidy    # once
//	go run lock.go
//
// Press k in the demo: the turns continue. Suspend the holder (Ctrl-Z) until another process has
// the lock, and resume it (fg): its next write is refused.
//
// Tested by hand with client 3.7.1 on Go 1.26, and automatically with Debian's client 3.4.23.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

var name = fmt.Sprint(os.Getpid())

// guardedPut writes only if the guard holds. A failed request may have been executed, so it must
// be safe to repeat. It gives up when the session ends.
func guardedPut(session *concurrency.Session, guard clientv3.Cmp, key, value string) bool {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
		response, err := session.Client().Txn(ctx).If(guard).Then(clientv3.OpPut(key, value)).Commit()
		cancel()
		if err == nil {
			return response.Succeeded
		}
		log.Print(err)
		select {
		case <-session.Done():
			return false
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func takeTurn(client *clientv3.Client) error {
	// The session renews a lease of 10 s. Closing it deletes our key.
	session, err := concurrency.NewSession(client, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	defer session.Close()
	// Lock would keep waiting after the lease has expired.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() { <-session.Done(); cancel() }()

	mutex := concurrency.NewMutex(session, "/examples/lock")
	if err := mutex.Lock(ctx); err != nil {
		return err
	}
	response, err := client.Get(ctx, mutex.Key())
	if err != nil {
		return err
	}
	if len(response.Kvs) == 0 {
		return fmt.Errorf("%s lost its place in the queue", name)
	}
	token := response.Kvs[0].CreateRevision
	for step := 1; step <= 3; step++ {
		time.Sleep(time.Second) // Your work. Send the token with every request to another system.
		// We may have been paused and replaced meanwhile. Only the guard can tell.
		if !guardedPut(session, mutex.IsOwner(), "/examples/report", fmt.Sprint(name, " ", token)) {
			return fmt.Errorf("%s lost the lock", name)
		}
		fmt.Printf("%s holds the lock with token %d: wrote step %d\n", name, token, step)
	}
	return nil
}

func main() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{"127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"},
		DialKeepAliveTime:    10 * time.Second, // Detect dead machines.
		DialKeepAliveTimeout: 3 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	for {
		if err := takeTurn(client); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}
