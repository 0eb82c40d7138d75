// Package zk is a replicated coordination service that is embedded in a Go program: a tree of znodes with versions,
// watches, sessions and ephemerals, kept by an ensemble of servers that elect a leader. Servers and client speak the
// protocol of Apache ZooKeeper, so any ZooKeeper client works with these servers, and this client works with Apache
// ZooKeeper 3.4 and later. A request that the server does not support fails with [ErrUnimplemented].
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
// # An ensemble in this process
//
// [Open] takes an address, which selects a server in memory or on disk, an ensemble with one member in each replica of
// a service, or any existing ZooKeeper. It returns a [Connector], which starts sessions. Package recipes has locks,
// elections and caches, and its SharedSession replaces a session that has expired.
//
// [StartEnsemble] starts several servers, by default in memory and on an in-process network. [Ensemble.Connect] returns
// a client of those servers, and [Connect] returns a client of any ensemble. In tests, package zktest starts an
// ensemble and connects to it.
//
// # Individual servers
//
// [StartServer] starts one server from a [Config]: its id, the ensemble's members, its client endpoints and a data
// directory. The Config chooses TCP or memory for the network, and a directory or memory for the data. The host program
// may supply its own [Network], and different ones for peers and for each client endpoint. [Server.Ready] waits for a
// leader; [Server.Health] reports at any time whether clients are served, and if not, why. Use a data directory on one
// machine at a time: its lock may not exclude other machines that mount the same volume.
//
// Clients are identified by their address (scheme ip), their certificate ([Endpoint].TLS, x509), a password (digest),
// SASL with a JAAS file (sasl, [Config].SASLUsers) or a custom scheme ([AuthScheme]). There is no super user unless
// Config.SuperDigest, X509SuperUser or SASLSuperUsers names one.
//
// Servers that hold the data of different ensembles refuse each other, so that neither truncates what the other's
// clients wrote. [Import] and [Restore] seed an ensemble with data from elsewhere, and [Recover] seeds it with the data
// of a surviving server. Seeding one server is enough, because servers that start empty copy its data. In the same way,
// you can grow one server to three by starting all of them with three members in Config.Servers. [Export] writes data
// from which Apache ZooKeeper can start.
//
// [LoadConfig] reads an Apache ZooKeeper zoo.cfg; [FileConfig.ServerConfig] turns it into a Config.
//
// # Failing disks and damaged files
//
// An ensemble recovers from one server's disk fault without an operator:
//
//   - If a write hangs, fails, or finds the disk full, the server keeps running and retries the write. Once the other
//     servers have been committing without it for 2 seconds, it stops leading and disconnects its clients, which move
//     to other servers. The session of a client that knows no other server expires. When the write succeeds, the server
//     rejoins. If the other servers cannot form a quorum without it, the server keeps its role and its sessions, and
//     serves reads while writes wait.
//   - A server that finds its files damaged when it starts renames them to aside-TIME.NAME, and copies the znodes from
//     a leader that the other servers elect. The server does not vote until it has verified that copy on disk, even
//     with Config.Bootstrap. It keeps the three newest sets of damaged files, whatever their age.
//   - A running server checks its files in the background (Config.ScrubBytesPerSecond), and rewrites damaged files from
//     memory.
//
// A standalone server with damaged files does not start, and an ensemble elects no leader unless a majority has intact
// files. In both cases the error names the command vivarium repair, which in Go is [RepairDataDir]. [Server.Health] and
// [Stats] report all these states.
//
// # Monitoring
//
// [Server.Stats] returns a server's counters. The client endpoints answer the four-letter words that
// Config.FourLetterWords allows. [Server.AdminHandler] and [Server.MetricsHandler] serve the AdminServer's commands and
// Prometheus metrics, wherever the host program mounts them.
//
// # Guarantees
//
//   - An acknowledged write is in the synced log of a majority, and is never lost as long as a majority of the disks
//     survives.
//   - Acknowledged writes also survive if a minority comes back from an outage with an older copy of its data
//     directory, or with a truncated log. For that, a server that has just started delays an election for up to 3
//     seconds, until it has heard from all voters. If a server arrives later with writes that the others lack, it saves
//     those writes in the folder set-aside of its data directory, logs an error, counts the event in
//     [Stats].HistoriesSetAside, and joins the others.
//   - Writes are linearizable. The requests of one session take effect in order, and the zxids that the session sees
//     never decrease, on any server.
//   - A read shows the state at the zxid that its reply carries. A read after [Client.Sync] shows at least what was
//     committed when Sync was called.
//   - An ephemeral znode is deleted with its session, on every server, exactly once.
//   - The context from [Client.WhileConnected] is cancelled before the session can expire, in any network partition, as
//     long as clocks run at about the same rate. Apache ZooKeeper does not promise that.
//   - A client gets a watch's event before any response that shows the change which triggered the watch.
//   - If a connection breaks before the response to a write arrives, the write may or may not have happened, and the
//     call fails with [ErrConnectionLoss].
//
// # Limits
//
// The path of a new znode has at most 4,096 bytes, and an ACL at most 1,024 entries ([ErrBadArguments],
// [ErrInvalidACL]). A connection may watch about 450,000 paths (Config.WatchBytesMax); beyond that, a read that sets a
// watch fails with [ErrQuotaExceeded]. The other limits are fields of [Config] too.
//
// A server reserves disk space in the file "reserve" in its data directory: 2 to 16 MiB, plus the size of a snapshot.
// On a full disk it keeps only its newest snapshot, unless Config.PurgeInterval turns purging off. If a majority still
// runs out of space, writes other than deletions fail with [ErrQuotaExceeded] until there is space again. Writes that
// would grow the tree beyond Config.TreeBytesMax fail with the same error. The clients of all servers and brokers in a
// process may together use half of the process's file descriptors, and further clients are refused; see also
// ClientConfig.Reserved.
//
// # Errors
//
// The protocol's errors are constants of type [Error]; test for them with errors.Is. A call returns an [*OpError] that
// names the operation and the path.
//
// # Coming from go-zookeeper or Curator
//
// Every call takes a context, and none returns a channel. GetW, ExistsW and ChildrenW correspond to [Client.Get],
// [Client.Exists] and [Client.Children] with the option [Watch], and AddWatch to [Client.AddWatch]. For a missing
// znode, Exists returns ErrNoNode instead of false. The modes of AddWatch are [WatchPersistent] and [WatchRecursive].
// The types of events have no "Node" in their names: [EventCreated], [EventDeleted], [EventDataChanged] and
// [EventChildrenChanged].
//
// Session events go to ClientConfig.OnState and [Client.WatchState]. [StateConnecting] corresponds to Curator's
// SUSPENDED. There is no equivalent of Curator's LOST, which Curator declares after a timeout: [StateExpired] is
// reported only when a server says so, and a client that is cut off stays in StateConnecting. So stop acting on locks
// as soon as the client is in that state ([Client.WhileConnected]). A client has exactly one session, and is finished
// when that session ends ([Client.Done]); recipes.SharedSession starts a new session automatically.
//
// Curator's inBackground corresponds to [Client.Go], and its transactions to [Client.Multi]. Package recipes has
// Curator's recipes, with the same layout of znodes. There is no retry policy: requests that were not sent yet are sent
// on the next connection, and a write that may have been executed says so in its error.
//
// go-zookeeper itself can reach an in-memory ensemble with two options: WithDialer, to dial through the Network of
// [Ensemble.ClientConfig], and WithHostProvider, with a provider that returns that config's Servers unchanged, because
// the default one resolves names in DNS. A tested Example is in internal/interop/zkclients: Example_goZookeeper.
//
// The manual is at https://github.com/vivarium-go/vivarium/blob/main/zk/docs/README.md. [The design] is for
// maintainers.
//
// [The design]: https://github.com/vivarium-go/vivarium/blob/main/zk/DESIGN.md
package zk
