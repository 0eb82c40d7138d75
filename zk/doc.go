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
//		defer ensemble.Shutdown(ctx)
//		client, err := ensemble.Connect(ctx)
//		check(err)
//		defer client.Close()
//
//		_, err = client.Create(ctx, "/colour", []byte("blue"), zk.Persistent)
//		check(err)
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
// [Open] takes one address, for a server in memory or on disk, a member of an ensemble inside each replica of a
// service, or any ZooKeeper. Its [Connector] hands out sessions. Package recipes has locks, elections and caches, and
// its SharedSession replaces a session that has expired.
//
// [StartEnsemble] starts several servers, by default in memory and on an in-process network. [Ensemble.Connect] opens a
// client of them; [Connect] opens a client of any ensemble. Package zktest does both for tests.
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
// clients wrote. [Import] and [Restore] seed an ensemble with data from elsewhere, and [Recover] with the data of a
// surviving server. Seeding one server is enough: those that start empty copy its data. In the same way one server
// grows to three, when all are started with three members in Config.Servers. [Export] writes data from which Apache
// ZooKeeper can start.
//
// [LoadConfig] reads an Apache ZooKeeper zoo.cfg; [FileConfig.ServerConfig] turns it into a Config.
//
// # Sick disks and damaged files
//
// An ensemble needs no person for one sick server:
//
//   - If a write hangs, finds the disk full or fails, the server keeps running and repeats it. Once the others have
//     committed without it for 2 seconds, it steps aside: it stops leading and disconnects its clients, which move to
//     other servers. The session of a client that knows no other server expires. When the write succeeds, the server
//     returns. If nobody can take over, it keeps its role and its sessions and serves reads, while writes wait.
//   - A server that finds its files damaged at its start renames them to aside-TIME.NAME, and copies the znodes from a
//     leader that is elected without it. Until it has read that copy back it has no vote, whatever Config.Bootstrap
//     says. The damaged files stay for 7 days, and for as long as the repair lasts.
//   - A running server reads its files in the background (Config.ScrubBytesPerSecond), and replaces damaged ones from
//     memory.
//
// A lone server with damaged files does not start, and an ensemble without a whole majority elects no leader. Their
// errors name the command vivarium repair, which is [RepairDataDir]. [Server.Health] and [Stats] show all these states.
//
// # Monitoring
//
// [Server.Stats] returns a server's counters. The client endpoints answer the four-letter words that
// Config.FourLetterWords allows. [Server.AdminHandler] and [Server.MetricsHandler] serve the AdminServer's commands and
// Prometheus metrics, wherever the host program mounts them.
//
// # Guarantees
//
//   - A write that was acknowledged is in the synced log of a majority, and is
//     never lost while a majority's disks survive.
//   - That also holds if a minority returns from an outage with an older copy of its data directory or a shortened log:
//     a server that has just started delays an election until it has heard from all voters, for at most 3 seconds. A
//     server that arrives later with writes that the others lack saves them for 7 days in the folder set-aside of its
//     data directory, logs an error, counts the event in [Stats].HistoriesSetAside and joins the others.
//   - Writes are linearizable. The requests of one session take effect in order, and the zxids that the session sees
//     never decrease, on any server.
//   - A read shows the state at the zxid that its reply carries. A read after [Client.Sync] shows at least what was
//     committed when Sync was called.
//   - An ephemeral is deleted with its session, on every server, exactly once.
//   - [Client.WhileConnected] ends before the session can expire, under any partition, if clocks run at about equal
//     rates. Apache ZooKeeper does not promise that.
//   - A watch fires before its session can read the change that triggered it.
//   - A write whose response was lost with a connection has an unknown outcome, and fails with [ErrConnectionLoss].
//
// # Limits
//
// The path of a new znode has 4,096 bytes at most and an ACL 1,024 entries ([ErrBadArguments], [ErrInvalidACL]). A
// connection may watch some 450,000 paths (Config.WatchBytesMax); a read that asks for one more fails with
// [ErrQuotaExceeded]. The other limits are fields of [Config] too.
//
// A server holds back disk space in the file reserve of its data directory: 2 to 16 MiB, plus the size of a snapshot.
// On a full disk it keeps only its newest snapshot, unless Config.PurgeInterval forbids purging. When a majority runs
// out of space nevertheless, writes other than deletions fail with [ErrQuotaExceeded] until there is space. So do
// writes that would grow the znodes beyond Config.TreeBytesMax. Clients of all servers and brokers in a process get
// half of its file descriptors at most, and are refused beyond that; see also ClientConfig.Reserved.
//
// # Errors
//
// The protocol's errors are constants of type [Error]; test for them with errors.Is. A call returns an [*OpError] that
// names the operation and the path.
//
// # Coming from go-zookeeper or Curator
//
// Every call takes a context, and none returns a channel. GetW, ExistsW and ChildrenW are [Client.Get], [Client.Exists]
// and [Client.Children] with the option [Watch]; AddWatch is [Client.AddWatch]. For a missing znode Exists returns
// ErrNoNode, not false. Session events go to ClientConfig.OnState and [Client.WatchState]: [StateConnecting] is
// Curator's SUSPENDED. No state is Curator's LOST, which a timer declares: [StateExpired] comes only from a server, so
// a client that is cut off stays in StateConnecting. Stop acting on locks there ([Client.WhileConnected]). A client is
// one session and ends with it ([Client.Done]); recipes.SharedSession starts a new one.
//
// Curator's inBackground is [Client.Go], its transactions are [Client.Multi], and
// its recipes are in package recipes, with the same znodes where Curator has the recipe. There is no retry policy:
// unsent requests are sent on the next connection, and a write that may have been executed says so in its error.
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
