// Package backuphost serves a broker's part in a backup, for one connection.
//
// A backup must show all logs and the znodes as of one moment, while producers and retention go on. The client, which
// is the backup tool, takes all brokers through the steps together, by the requests of package backupwire. Each broker:
//
//  1. Pins the logs that it leads. Retention deletes no segment of a pinned log that the backup needs.
//  2. Holds appends back, briefly. While all brokers do that, no log grows: this is the backup's moment.
//  3. Notes where its logs end, and lets appends go on.
//  4. Sends the client the batches below those ends.
//
// A broker that is asked for the znodes takes them from the ZooKeeper server in its own process. Without such a server
// it copies them as a client of ZooKeeper (package zkmirror).
//
// A client that hangs must not harm the broker. So appends are held only for a limited time, the lease. The pins end
// with the connection, or when the backup has lasted too long or has kept too many bytes.
package backuphost
