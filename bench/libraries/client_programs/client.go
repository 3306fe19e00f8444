// Uses etcd's own client with its default settings. __init__.py describes the arguments and the output.
package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
)

func printEvent(kind, detail string) {
	fmt.Println(time.Now().UnixMilli(), kind, strings.Join(strings.Fields(detail), " "))
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	name, endpoints, folder := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]
	bundle := transport.TLSInfo{
		TrustedCAFile: filepath.Join(folder, "ca.pem"),
		CertFile:      filepath.Join(folder, "client.pem"),
		KeyFile:       filepath.Join(folder, "client-key.pem"),
	}
	client := must(clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: must(bundle.ClientConfig())}))
	session := must(concurrency.NewSession(client, concurrency.WithTTL(10)))
	must(client.Put(context.Background(), "/lease/"+name, "up", clientv3.WithLease(session.Lease())))
	watch := client.Watch(context.Background(), "/tick")
	go func() {
		for response := range watch {
			for _, event := range response.Events {
				printEvent("watched", string(event.Kv.Value))
			}
		}
	}()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		if _, err := client.Put(ctx, "/write/"+name, "value"); err != nil {
			printEvent("failed", err.Error())
		} else {
			printEvent("written", "")
		}
		cancel()
		time.Sleep(200 * time.Millisecond)
	}
}
