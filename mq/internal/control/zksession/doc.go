// Package zksession is a broker's side of ZooKeeper. It keeps the broker's session and registration, reads the
// cluster's metadata, and does the I/O for the controller's state machine (package controller), here called the core.
//
// # Metadata
//
// An image is a copy of the cluster's metadata at one moment. The metadata reader watches the znodes, and publishes a
// new image when they change. After each new connection it reads all of them again; the broker uses the old image until
// that is done.
//
// A [View] lasts as long as the broker, and holds the newest image and the current [Session]. A Session owns its
// ZooKeeper client, the metadata reader, and the [Controller], which runs the core.
//
// # Incarnations
//
// A restarted broker may have lost records, so it must not join an ISR because its former process had caught up. An
// incarnation is a number that tells the two apart: the data version of /brokers/incarnations/N, which broker N raises
// whenever it registers. A follower sends its incarnation with its fetches. The leader's write that adds the follower
// to the ISR checks that version, and fails if the follower has registered again since.
//
// # The controller
//
// Every broker passes the znodes that it reads to its own core, but only the elected broker's core acts as the
// controller. Unlike Kafka's, it sends brokers no requests, which could be lost: it writes znodes, and the brokers read
// them. Its writes are multis, and several may be in flight. If a response is lost, it reads the znodes again.
//
// Each core also writes its own broker's report on failing disks and links ([Controller.Report]). That needs no local
// disk, so a broker whose disk hangs can still say so.
//
// # Fast failover
//
// A dead broker's session takes a while to expire. To notice the death sooner, brokers keep idle connections to each
// other, and dial again when one closes. (The connections for replication would not do: nobody dials a broker that
// leads nothing.) If the port refuses, the core suspects that broker, and its partitions get new leaders from their
// ISRs. The broker stays registered, so a wrong suspicion costs only those elections.
//
// # Goroutines
//
// All goroutines end with their Session:
//
//   - the metadata reader;
//   - after Start, one for each idle connection, and one that chooses the brokers to connect to;
//   - after Start, one that returns leadership to the preferred replicas, and one that maintains the znodes' ACLs;
//   - one for each batch of znodes that the core wants to read again.
package zksession
