// Package zk embeds a ZooKeeper-compatible coordination service in a Go program: a replicated tree of znodes, with
// versions, watches, sessions and ephemerals. Any ZooKeeper client works with its servers, and its client works with
// Apache ZooKeeper 3.4 and later. A request that the server does not support fails with [ErrUnimplemented].
//
//	package main
//
//	import (
//		"context"
//		"fmt"
//		"log"
//
//		"github.com/vivarium-go/vivarium/zk"
//	)
//
//	func main() {
//		ctx := context.Background()
//		ensemble, err := zk.Open(ctx, "mem:") // or file:DIR, node:DIR?hosts=a,b,c&secret-file=FILE, zk://a,b,c
//		check(err)
//		defer ensemble.Close()
//		client, err := ensemble.Connect(ctx)
//		check(err)
//
//		check(client.Put(ctx, "/colour", []byte("blue")))
//		changed := make(chan zk.Event, 1)
//		data, stat, err := client.Get(ctx, "/colour", zk.Watch(func(e zk.Event) { changed <- e }))
//		check(err)
//		fmt.Printf("%s, version %d\n", data, stat.Version)
//		_, err = client.Set(ctx, "/colour", []byte("green"), stat.Version)
//		check(err)
//		fmt.Println(<-changed)
//	}
//
//	func check(err error) {
//		if err != nil {
//			log.Fatal(err)
//		}
//	}
//
// Package recipes has locks, elections and caches, and package zktest starts an ensemble for a test.
//
// # Servers
//
// [Open] is enough for most services. Its address selects a server in memory or on disk, an ensemble with one member in
// each replica of the service, or any existing ZooKeeper. For access to every setting, [StartEnsemble] starts several
// servers in this process, and [StartServer] starts one from a [Config], which [LoadConfig] can read from a zoo.cfg.
// [Server.Health], [Server.Stats] and [Server.MetricsHandler] report on a server. [Import], [Export], [Restore] and
// [Recover] move data into and out of an ensemble.
//
// # Sessions
//
// A [Client] is one session, and is finished when that session ends; recipes.SharedSession then starts a new one. Only
// a server can declare a session expired, so a client that is cut off stays in [StateConnecting]. Stop acting on locks
// as soon as the client is in that state: [Client.WhileConnected] returns a context for such work.
//
// # Guarantees
//
//   - An acknowledged write is in the synced log of a majority, and is never lost as long as a majority of the disks
//     survives. An ensemble recovers from one server's failing disk or damaged files without an operator.
//   - Writes are linearizable. The requests of one session take effect in order, and the zxids that the session sees
//     never decrease, on any server.
//   - A read shows the state at the zxid that its reply carries. A read after [Client.Sync] shows at least what was
//     committed when Sync was called.
//   - An ephemeral znode is deleted with its session, on every server, exactly once.
//   - The context from [Client.WhileConnected] is cancelled before the session can expire, in any network partition, as
//     long as clocks run at about the same rate. Apache ZooKeeper does not promise that.
//   - A client gets a watch's event before any response that shows the change which triggered the watch.
//
// # Errors
//
// The protocol's errors are constants of type [Error]; test for them with errors.Is. A call returns an [*OpError] that
// names the operation and the path. If a connection breaks before the response to a write arrives, the call fails with
// [ErrConnectionLoss], and the write may have happened.
//
// [The manual] has guides, the limits, and notes for users of go-zookeeper and Curator. [The design] is for
// maintainers.
//
// [The manual]: https://github.com/vivarium-go/vivarium/blob/main/zk/docs/README.md
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/zk/DESIGN.md
package zk
