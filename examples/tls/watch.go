// Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.
//
// Tested with etcd's client 3.4.23, which fails over and resumes watches by itself.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const prefix = "/app/"

func connect() *clientv3.Client {
	authority, err := os.ReadFile("ca.crt")
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{"https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"},
		TLS:                  &tls.Config{RootCAs: roots},
		Username:             "ann",
		Password:             "pass",
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    10 * time.Second, // Detect dead members.
		DialKeepAliveTimeout: 5 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

// load prints the keys and returns the next revision.
func load(ctx context.Context, client *clientv3.Client) (int64, error) {
	response, err := client.Get(ctx, prefix, clientv3.WithPrefix())
	if err != nil {
		return 0, err
	}
	for _, kv := range response.Kvs {
		fmt.Printf("%s = %s\n", kv.Key, kv.Value)
	}
	return response.Header.Revision + 1, nil
}

// watch prints all changes starting at a revision. If the server ends the watch, it returns the
// next revision; 0 if it was compacted.
func watch(ctx context.Context, client *clientv3.Client, next int64) int64 {
	ctx, cancel := context.WithCancel(clientv3.WithRequireLeader(ctx))
	defer cancel()
	for response := range client.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(next)) {
		if err := response.Err(); err != nil {
			log.Print(err)
		}
		if response.CompactRevision != 0 {
			return 0
		}
		for _, event := range response.Events {
			fmt.Printf("%s %s %s\n", event.Type, event.Kv.Key, event.Kv.Value)
			next = event.Kv.ModRevision + 1
		}
	}
	return next
}

func main() {
	client, ctx := connect(), context.Background()
	if _, err := client.Put(ctx, "/app/color", "red"); err != nil {
		log.Fatal(err)
	}
	swap, err := client.Txn(ctx).
		If(clientv3.Compare(clientv3.Value("/app/color"), "=", "red")).
		Then(clientv3.OpPut("/app/color", "green")).
		Commit()
	if err != nil {
		log.Fatal(err)
	}
	log.Print("changed from red to green: ", swap.Succeeded)

	var next int64
	for ; ; time.Sleep(time.Second) {
		if next == 0 {
			if next, err = load(ctx, client); err != nil {
				log.Print(err)
				continue
			}
		}
		next = watch(ctx, client, next)
	}
}
