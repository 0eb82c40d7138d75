// Package report shows a server's state as Apache ZooKeeper does: by four-letter words, by the AdminServer's JSON
// commands, and as metrics for Prometheus. Tools parse this output, so it keeps ZooKeeper's names and Java's
// formatting.
package report
