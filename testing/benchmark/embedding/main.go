// The counterpart of crate keelson's example first_write, with etcd's package embed.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/url"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
)

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: first_write DIRECTORY [short-timeouts]")
	}

	began := time.Now()
	config := embed.NewConfig()
	config.Dir = os.Args[1]
	config.LogLevel = "fatal"
	config.ListenClientUrls = []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	config.ListenPeerUrls = nil
	if len(os.Args) > 2 {
		// Most of the start is the wait for the first election.
		config.TickMs = 1
		config.ElectionMs = 10
	}
	member, err := embed.StartEtcd(config)
	check(err)
	defer member.Close()
	<-member.Server.ReadyNotify()

	client, err := clientv3.NewFromURL(member.Clients[0].Addr().String())
	check(err)
	defer client.Close()
	_, err = client.Put(context.Background(), "a", "1")
	check(err)
	fmt.Println(time.Since(began).Milliseconds())

	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
