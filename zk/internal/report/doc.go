// Package report shows a server's state as Apache ZooKeeper does: by four-letter words, by the AdminServer's JSON
// commands, and as metrics for Prometheus. Tools parse this output, so it keeps ZooKeeper's names and Java's
// formatting.
//
// For each request, a Reporter asks the server for a State with the parts that the command names, and renders it.
package report
