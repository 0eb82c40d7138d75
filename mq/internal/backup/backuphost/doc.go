// Package backuphost serves a broker's part in a backup, for one connection.
//
// A backup must show all logs and the znodes as of one moment, while producers and retention go on. The client leads
// all brokers through the steps of package backupwire. The broker pins the logs that it leads, so that retention keeps
// their segments. It holds appends briefly, notes the ends of the logs, and then serves the batches below those ends.
// It reads the znodes from the server in its process, or else through package zkmirror.
//
// A client that hangs must not harm the broker. So the hold ends with its lease, and the pins end with the connection,
// or at the backup's limits of time and bytes.
package backuphost
