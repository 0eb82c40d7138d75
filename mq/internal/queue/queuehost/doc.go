// Package queuehost runs share groups and delayed messages on a broker. It gives the state machines of packages share
// and delay their goroutines, logs and clocks, and reaches the broker through a Cluster.
//
// A Service owns the members' share sessions, and a partition for each group and each topic partition in use. Each
// partition has a goroutine that claims and saves its state, and a second one while it writes dead letters. Each
// partition of delayed messages that the broker leads has a mover. One more goroutine, the sweeper, looks after
// queues without a fetch (sweep.go, watch.go), and asks the other brokers what they still need (needs.go).
// Another wakes waiting fetches when settings, rights or roles change (review.go), and a log with many filtered groups
// has a dispatcher (dispatch.go). Requests of package queueadmin run on their own goroutines (manage.go,
// manage_attempts.go, manage_delays.go, index.go).
//
// Lock order: session.mu, Service.mu, partition.mu, waitQueue.mu. None is held during a read of a log or a request to
// another broker. dispatcher.mu comes after session.mu, and before a replica's mutex and waitQueue.mu. A
// replica calls waitQueue.Wake with its own mutex held.
package queuehost
