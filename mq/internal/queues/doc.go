// Package queues runs share groups and delayed messages on a broker: it gives the state machines of packages share and delay their goroutines, logs and
// clocks. It knows the broker as a Cluster.
//
//	service.go    start and end; the way to stores and to the leaders of partitions
//	session.go    a member's session: its epochs and partitions
//	exchange.go   one ShareFetch or ShareAcknowledge
//	partition.go  one group in one partition: a mutex around share.Partition, and the goroutine that claims and saves its state
//	line.go       which waiting fetch is woken
//	page.go       reads a log, and makes batches of the records that a member has locked
//	letters.go    writes dead letters; letter_sources.go first closes their topic as their source is closed
//	delays.go     finds the delayed messages that are due; shipments.go takes them to their topics
//
// Lock order: session.mu, Service.mu, partition.mu, line.mu. None is held while a log is read or another broker is asked. A replica calls line.Wake with
// its own mutex held.
package queues
